//! Enabling TLS leaves a program's own use of rustls alone.

use std::process::Command;

use lockkeeper::Keeper;
use lockkeeper_testkit::assert_invalid;
use lockkeeper_testkit::lanes;
use rustls::crypto::{CryptoProvider, ring};

/// Rustls panics in a program that has both providers and installs neither. So no driver may bring one along.
#[test(stores)]
fn each_feature_compiles_only_its_own_provider() {
    for (feature, expected) in [("tls", "aws-lc-rs"), ("tls-ring", "ring"), ("tls-no-provider", "")] {
        let output = Command::new(env!("CARGO"))
            .args([
                "tree",
                "--locked",
                "-p",
                "lockkeeper",
                "--edges=normal",
                "--prefix=none",
            ])
            .arg(format!("--features=etcd,zookeeper,{feature}"))
            .output()
            .unwrap();

        let tree = String::from_utf8(output.stdout).unwrap();
        let has = |name: &&str| tree.lines().any(|line| line.starts_with(&format!("{name} v")));
        assert!(has(&"rustls"), "{}", String::from_utf8_lossy(&output.stderr));
        let providers: Vec<_> = ["aws-lc-rs", "ring"].into_iter().filter(has).collect();
        assert_eq!(providers.join(" "), expected, "{feature}");
    }
}

/// A provider cannot be uninstalled, so this needs a process of its own.
#[test]
fn no_provider_is_installed_and_the_programs_own_is_used() {
    let mut worker = lanes::worker("faults::redis::security::provider::installing_a_provider");
    assert!(worker.status().unwrap().success());
}

#[test(worker)]
#[allow(deprecated, reason = "ring has no post-quantum algorithms, but is quick to build")]
async fn installing_a_provider() {
    let closed = lockkeeper_testkit::free_address();
    let urls = ["rediss", "etcds", "zookeepers"].map(|scheme| format!("{scheme}://{closed}"));
    for url in &urls {
        assert!(Keeper::connect(url).await.unwrap_err().is_unreachable());
    }

    let useless = CryptoProvider {
        cipher_suites: Vec::new(),
        ..ring::default_provider()
    };
    useless.install_default().expect("the process has no provider yet");

    for url in &urls {
        let error = Keeper::connect(url).await.unwrap_err();
        assert_invalid(Err::<(), _>(&error), "provider");
    }
}
