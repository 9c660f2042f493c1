//! The natural ways to pass work to `lead` and `repeat` compile inside `tokio::spawn`, and run.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use lockkeeper::{Job, JobRun, Keeper};
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_mins(1);

#[derive(Clone)]
struct App {
    keeper: Keeper,
    /// The names whose work has run.
    done: Arc<Mutex<BTreeSet<String>>>,
}

impl App {
    async fn work(&self, name: &str) -> Result<()> {
        tokio::task::yield_now().await;
        self.done.lock().unwrap().insert(name.to_owned());
        Ok(())
    }

    async fn report(&self, run: JobRun) -> Result<()> {
        self.work(run.hold().name()).await
    }

    fn job(&self, name: &str) -> Job {
        self.keeper.job(name).once_per(MINUTE)
    }

    async fn borrowing_self(&self) -> Result<()> {
        let election = |name| self.keeper.election(name);
        tokio::try_join!(
            election("a").lead(async |hold| self.work(hold.name()).await),
            election("b").lead(async move |hold| self.work(hold.name()).await),
            election("c").lead(|hold| async move { self.work(hold.name()).await }),
            election("d").lead(|_| self.work("d")),
            self.job("e").repeat(async |run| self.report(run).await),
            self.job("f").repeat(async move |run| self.report(run).await),
            self.job("g").repeat(|run| async { self.report(run).await }),
            self.job("h").repeat(|run| self.report(run)),
            self.job("i").repeat(async |run| {
                self.report(run).await?;
                Ok(())
            }),
        )?;
        Ok(())
    }
}

#[test(paused)]
async fn work_may_borrow_or_own_what_it_uses() {
    let app = App {
        keeper: Keeper::embedded(),
        done: Arc::default(),
    };

    let [borrowed, leader, reporter] = [(); 3].map(|()| app.clone());
    let election = app.keeper.election("j");
    let loops = [
        tokio::spawn(async move { borrowed.borrowing_self().await }),
        tokio::spawn(election.lead(async move |hold| leader.work(hold.name()).await)),
        tokio::spawn(app.job("k").repeat(|run| async move { reporter.report(run).await })),
    ];

    app.job("l").run(|run| app.report(run)).await.unwrap();
    sleep(2 * MINUTE).await;
    app.keeper.close().await;

    for task in loops {
        task.await.unwrap().unwrap();
    }

    let done: String = app.done.lock().unwrap().iter().map(String::as_str).collect();
    assert_eq!(done, "abcdefghijkl");
}
