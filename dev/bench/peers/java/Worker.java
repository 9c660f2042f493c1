import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;

/** Runs the benchmark's loads, one thread per task. dev/bench/src/worker.rs describes the protocol. */
abstract class Worker {
    static final int LEASE_MS = 30_000;
    static final int PERMITS = 128;
    private static final int SLEEP_MS = 20;
    private static final int WORK_MS = 5;
    private static final int LONGEST_PAUSE_MS = 80;

    interface Lock {
        /** Returns what releases the lock. */
        AutoCloseable acquire() throws Exception;
    }

    private record Load(String name, long milliseconds, String object, int tasks, String names, String section) {}

    private record TaskResult(long pairsInTime, long longestWait) {}

    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final AtomicInteger holders = new AtomicInteger();
    private volatile boolean isOver;

    /** Replaces the client. */
    abstract void connect(URI url) throws Exception;

    abstract Lock lock(String object, String name);

    /** Reads and writes a counter, in two round trips. */
    void increment(String key) {
        throw new UnsupportedOperationException("only Redis has the counter");
    }

    /** Answers requests until standard input ends. */
    final void serve() {
        try (BufferedReader requests = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line = requests.readLine(); line != null; line = requests.readLine()) {
                System.out.println("ok " + answer(line.split(" ")));
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private String answer(String[] words) throws Exception {
        if (words[0].equals("connect")) {
            connect(URI.create(words[1]));
            return "";
        }
        return run(new Load(words[1], Long.parseLong(words[2]), words[3], Integer.parseInt(words[4]), words[5], words[6]));
    }

    private String run(Load load) throws Exception {
        isOver = false;
        CountDownLatch begin = new CountDownLatch(1);
        List<Future<TaskResult>> results = new ArrayList<>();
        for (int number = 0; number < load.tasks(); number++) {
            String name = load.names().equals("One") ? load.name() : load.name() + ":" + number;
            results.add(threads.submit(() -> {
                begin.await();
                return task(load, name);
            }));
        }
        long start = System.nanoTime();
        begin.countDown();
        Thread.sleep(load.milliseconds());
        isOver = true;
        long elapsed = System.nanoTime() - start;
        long pairs = 0;
        long longestWait = 0;
        for (Future<TaskResult> result : results) {
            pairs += result.get().pairsInTime();
            longestWait = Math.max(longestWait, result.get().longestWait());
        }
        return pairs + " " + elapsed + " " + longestWait;
    }

    /** Never yields inside the lock: threads are preempted anyway, and a yield could cost a whole time slice. */
    private TaskResult task(Load load, String name) throws Exception {
        boolean isShared = load.names().equals("One");
        boolean isFresh = load.names().equals("Fresh");
        boolean sleeps = load.section().equals("Sleep");
        boolean pauses = load.section().equals("WorkThenPause");
        boolean works = pauses || load.section().equals("Work");
        int mostHolders = load.object().equals("Semaphore") ? PERMITS : 1;
        String counter = load.section().equals("TwoRoundTrips") ? name + ":counter" : null;
        Lock kept = lock(load.object(), name);
        long longestWait = 0;
        for (long pair = 0; ; pair++) {
            Lock lock = isFresh ? lock(load.object(), name + ":" + pair) : kept;
            long requested = System.nanoTime();
            AutoCloseable held = lock.acquire();
            longestWait = Math.max(longestWait, System.nanoTime() - requested);
            if (isShared && holders.incrementAndGet() > mostHolders) {
                throw new IllegalStateException("too many holders");
            }
            if (counter != null) {
                increment(counter);
            } else if (sleeps) {
                Thread.sleep(SLEEP_MS);
            } else if (works) {
                Thread.sleep(WORK_MS);
            }
            if (isShared) {
                holders.decrementAndGet();
            }
            held.close();
            if (isOver) {
                return new TaskResult(pair, longestWait);
            }
            if (pauses) {
                Thread.sleep(ThreadLocalRandom.current().nextInt(LONGEST_PAUSE_MS + 1));
            }
        }
    }
}
