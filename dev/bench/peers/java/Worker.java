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
import java.util.stream.LongStream;

/** Runs the benchmark's loads, one thread per task. dev/bench/src/worker.rs describes the protocol. */
abstract class Worker {
    static final int LEASE_MS = 30_000;
    static final int PERMITS = 128;
    static final int FEW_PERMITS = 4;
    private static final int ALL_SHARES = 1 << 16;
    private static final int ARRIVAL_TIME_MS = 10;
    private static final int SLEEP_MS = 20;
    private static final int WORK_MS = 5;
    private static final int LONGEST_PAUSE_MS = 80;
    private static final int LONGEST_SHORT_PAUSE_MS = 20;

    interface Lock {
        /** Returns what releases the lock. */
        AutoCloseable acquire() throws Exception;
    }

    interface Step {
        void run() throws Exception;
    }

    record Latch(Step close, Step await, Step open) {}

    private record Load(String name, long milliseconds, String object, int tasks, String names, String section) {}

    private record TaskResult(long pairsInTime, LongStream waits) {}

    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final AtomicInteger heldShares = new AtomicInteger();
    private volatile boolean isOver;

    /** Replaces the clients. */
    abstract void connect(URI url, int count) throws Exception;

    abstract Lock lock(int task, String object, String name);

    Latch latch(int task, String name) {
        throw new UnsupportedOperationException("only Redisson has the latch");
    }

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
            connect(URI.create(words[1]), Integer.parseInt(words[2]));
            return "";
        }
        Load load = new Load(
                words[1], Long.parseLong(words[2]), words[3], Integer.parseInt(words[4]), words[5], words[6]);
        return load.object().equals("Latch") ? openLatches(load) : run(load);
    }

    /** Does the same as dev/bench/src/opening.rs. */
    private String openLatches(Load load) throws Exception {
        long start = System.nanoTime();
        List<Long> times = new ArrayList<>();
        do {
            times.add(wakeTime(load.name() + ":" + times.size(), load.tasks()));
        } while (System.nanoTime() - start < load.milliseconds() * 1_000_000);

        long median = median(times.stream().mapToLong(Long::longValue).sorted().toArray());
        return (times.size() - 1) * load.tasks() + " " + (System.nanoTime() - start) + " " + median;
    }

    private long wakeTime(String name, int tasks) throws Exception {
        Latch opener = latch(0, name);
        opener.close().run();

        List<Future<?>> waiters = new ArrayList<>();
        for (int task = 0; task < tasks; task++) {
            Latch latch = latch(task, name);
            waiters.add(threads.submit(() -> {
                latch.await().run();
                return null;
            }));
        }
        Thread.sleep(ARRIVAL_TIME_MS * tasks);

        long opened = System.nanoTime();
        opener.open().run();
        for (Future<?> waiter : waiters) {
            waiter.get();
        }
        return System.nanoTime() - opened;
    }

    private String run(Load load) throws Exception {
        isOver = false;
        CountDownLatch begin = new CountDownLatch(1);
        List<Future<TaskResult>> results = new ArrayList<>();
        for (int number = 0; number < load.tasks(); number++) {
            String name = load.names().equals("One") ? load.name() : load.name() + ":" + number;
            int task = number;
            results.add(threads.submit(() -> {
                begin.await();
                return task(load, task, name);
            }));
        }
        long start = System.nanoTime();
        begin.countDown();
        Thread.sleep(load.milliseconds());
        isOver = true;
        long elapsed = System.nanoTime() - start;
        long pairs = 0;
        LongStream.Builder allWaits = LongStream.builder();
        for (Future<TaskResult> result : results) {
            pairs += result.get().pairsInTime();
            result.get().waits().forEach(allWaits);
        }

        long[] waits = allWaits.build().sorted().toArray();
        return pairs + " " + elapsed + " " + waits[waits.length - 1] + " " + median(waits);
    }

    private static long median(long[] sorted) {
        return (sorted[(sorted.length - 1) / 2] + sorted[sorted.length / 2]) / 2;
    }

    /** Decides whether a task reads or writes, if the load does both. */
    private static String nextObject(String object, int task) {
        return switch (object) {
            case "OneReader" -> task == 0 ? "ReadLock" : "WriteLock";
            case "MostlyRead" -> ThreadLocalRandom.current().nextInt(10) > 0 ? "ReadLock" : "WriteLock";
            default -> object;
        };
    }

    /** The part of a lock's shares that one holder takes. */
    private static int shares(String object) {
        return switch (object) {
            case "ReadLock" -> 1;
            case "Semaphore" -> ALL_SHARES / PERMITS;
            case "SmallSemaphore", "CountingSemaphore" -> ALL_SHARES / FEW_PERMITS;
            default -> ALL_SHARES;
        };
    }

    /** Never yields inside the lock: threads are preempted anyway, and a yield could cost a whole time slice. */
    private TaskResult task(Load load, int task, String name) throws Exception {
        boolean countsHolders = load.names().equals("One") && !load.object().equals("TwoOfTen");
        boolean countsWaits = !load.object().equals("OneReader") || task == 0;
        boolean isRandom = load.object().equals("TwoOfTen") || load.object().equals("MostlyRead");
        boolean isFresh = load.names().equals("Fresh");
        boolean sleeps = load.section().equals("Sleep");
        boolean pauses = load.section().startsWith("WorkThen");
        boolean works = pauses || load.section().equals("Work");
        int longestPause = load.section().equals("WorkThenPause") ? LONGEST_PAUSE_MS : LONGEST_SHORT_PAUSE_MS;
        String counter = load.section().equals("TwoRoundTrips") ? name + ":counter" : null;

        String object = nextObject(load.object(), task);
        Lock lock = lock(task, object, name);
        LongStream.Builder waits = LongStream.builder();
        for (long pair = 0; ; pair++) {
            if (isFresh) {
                lock = lock(task, object, name + ":" + pair);
            } else if (isRandom) {
                object = nextObject(load.object(), task);
                lock = lock(task, object, name);
            }

            long requested = System.nanoTime();
            AutoCloseable held = lock.acquire();
            if (countsWaits) {
                waits.add(System.nanoTime() - requested);
            }
            if (countsHolders && heldShares.addAndGet(shares(object)) > ALL_SHARES) {
                throw new IllegalStateException("too many holders");
            }
            if (counter != null) {
                increment(counter);
            } else if (sleeps) {
                Thread.sleep(SLEEP_MS);
            } else if (works) {
                Thread.sleep(WORK_MS);
            }
            if (countsHolders) {
                heldShares.addAndGet(-shares(object));
            }
            held.close();

            if (isOver) {
                return new TaskResult(pair, waits.build());
            }
            if (pauses) {
                Thread.sleep(ThreadLocalRandom.current().nextInt(longestPause + 1));
            }
        }
    }
}
