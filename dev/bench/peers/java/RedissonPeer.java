import com.sun.management.OperatingSystemMXBean;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RAtomicLong;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Runs the benchmark's loads with Redisson, one thread per task. bench/src/peers.rs describes the protocol. */
public final class RedissonPeer {
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private RedissonClient client;
    private boolean fair;
    private volatile boolean stop;

    private record TaskResult(long pairsInTime, long worstNanos) {}

    public static void main(String[] arguments) {
        RedissonPeer peer = new RedissonPeer();
        try (BufferedReader requests = new BufferedReader(new InputStreamReader(System.in))) {
            for (String line = requests.readLine(); line != null; line = requests.readLine()) {
                System.out.println("ok " + peer.answer(line.split(" ")));
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private String answer(String[] words) throws Exception {
        switch (words[0]) {
            case "connect" -> {
                fair = words[1].equals("java-fair");
                Config config = new Config().setLockWatchdogTimeout(Long.parseLong(words[3]));
                // Each fair waiter subscribes to a channel of its own, and the defaults allow only 250.
                config.useSingleServer().setAddress("redis://" + words[2]).setSubscriptionsPerConnection(1_000);
                // A thousand fair waiters keep a small server busy for longer than the default timeouts.
                config.useSingleServer().setTimeout(60_000).setSubscriptionTimeout(60_000);
                client = Redisson.create(config);
            }
            case "load" -> {
                return load(words[1], Integer.parseInt(words[2]), words[3], words[4], Long.parseLong(words[5]));
            }
            case "hold" -> {
                for (int number = 0; number < Integer.parseInt(words[2]); number++) {
                    lock(words[1] + ":" + number).lock();
                }
            }
            case "close" -> client.shutdown(0, 2, TimeUnit.SECONDS);
            default -> throw new IllegalArgumentException("unknown request " + words[0]);
        }
        return "";
    }

    private RLock lock(String name) {
        return fair ? client.getFairLock(name) : client.getLock(name);
    }

    private String load(String name, int tasks, String names, String section, long milliseconds) throws Exception {
        stop = false;
        CountDownLatch begin = new CountDownLatch(1);
        List<Future<TaskResult>> results = new ArrayList<>();
        for (int task = 0; task < tasks; task++) {
            String own = names.equals("One") ? name : name + ":" + task;
            results.add(threads.submit(() -> {
                begin.await();
                return task(own, names.equals("Fresh"), section.equals("TwoRoundTrips"));
            }));
        }
        OperatingSystemMXBean system = ManagementFactory.getPlatformMXBean(OperatingSystemMXBean.class);
        long processor = system.getProcessCpuTime();
        long start = System.nanoTime();
        begin.countDown();
        Thread.sleep(milliseconds);
        stop = true;
        long elapsed = System.nanoTime() - start;
        long pairs = 0;
        long worst = 0;
        for (Future<TaskResult> result : results) {
            pairs += result.get().pairsInTime();
            worst = Math.max(worst, result.get().worstNanos());
        }
        return pairs + " " + elapsed + " " + (system.getProcessCpuTime() - processor) + " " + worst;
    }

    /** Never yields inside the lock: threads are preempted anyway, and a yield could cost a whole time slice. */
    private TaskResult task(String name, boolean fresh, boolean roundTrips) {
        RAtomicLong counter = client.getAtomicLong(name + ":counter");
        RLock kept = lock(name);
        long worst = 0;
        for (long pair = 0; ; pair++) {
            RLock lock = fresh ? lock(name + ":" + pair) : kept;
            long asked = System.nanoTime();
            lock.lock();
            worst = Math.max(worst, System.nanoTime() - asked);
            if (roundTrips) {
                counter.set(counter.get() + 1);
            }
            lock.unlock();
            if (stop) {
                return new TaskResult(pair, worst);
            }
        }
    }
}
