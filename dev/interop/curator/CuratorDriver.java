package lockkeeper.interop;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderSelector;
import org.apache.curator.framework.recipes.leader.LeaderSelectorListenerAdapter;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.retry.ExponentialBackoffRetry;

/**
 * Runs Curator's recipes for one thread. interop/src/consensus.rs describes the requests.
 *
 * <p>The arguments are the server's HOST:PORT and the session timeout in seconds.
 */
public final class CuratorDriver {
    /** With no time at all, the semaphore gives up even if it is free. */
    private static final long TRY_MS = 200;

    private final CuratorFramework client;
    private final Map<String, AutoCloseable> held = new HashMap<>();
    /** A downgrade needs both locks from one object. */
    private final Map<String, InterProcessReadWriteLock> readWriteLocks = new HashMap<>();

    private CuratorDriver(CuratorFramework client) {
        this.client = client;
    }

    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = connect(arguments);
        ThreadLocal<CuratorDriver> drivers = ThreadLocal.withInitial(() -> new CuratorDriver(client));
        Protocol.serve(request -> drivers.get().perform(request));
    }

    private static CuratorFramework connect(String[] arguments) throws InterruptedException {
        int sessionMs = Integer.parseInt(arguments[1]) * 1_000;
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(arguments[0], sessionMs, 30_000, new ExponentialBackoffRetry(100, 3));
        client.start();
        client.blockUntilConnected();
        return client;
    }

    private Object perform(Request request) throws Exception {
        String key = request.object() + " " + request.name();
        switch (request.method()) {
            case "acquire" -> {
                held.put(key, acquire(request, TimeUnit.DAYS.toMillis(1)));
                if (request.object().equals("mutex")) {
                    String node = new InterProcessMutex(client, request.name()).getParticipantNodes().iterator().next();
                    return client.checkExists().forPath(node).getCzxid();
                }
            }
            case "try" -> {
                held.put(key, acquire(request, TRY_MS));
                return held.get(key) != null;
            }
            case "release" -> held.remove(key).close();
            case "leader" -> {
                return request.object().equals("election")
                        ? new LeaderLatch(client, request.name()).getLeader().getId()
                        : new LeaderSelector(client, request.name(), new Leadership()).getLeader().getId();
            }
            default -> throw request.unknown();
        }
        return "-";
    }

    /** Returns what releases the object, or null after a timeout. */
    private AutoCloseable acquire(Request request, long waitMs) throws Exception {
        String path = request.name();
        return switch (request.object()) {
            case "mutex" -> lock(new InterProcessMutex(client, path), waitMs);
            case "read" -> lock(readWriteLock(path).readLock(), waitMs);
            case "write" -> lock(readWriteLock(path).writeLock(), waitMs);
            case "permits" -> new InterProcessSemaphoreV2(client, path, request.has(1) ? request.count(0) : 1)
                    .acquire(waitMs, TimeUnit.MILLISECONDS);
            case "election" -> {
                LeaderLatch latch = new LeaderLatch(client, path, request.thread());
                latch.start();
                latch.await();
                yield latch;
            }
            case "selector" -> {
                Leadership leadership = new Leadership();
                LeaderSelector selector = new LeaderSelector(client, path, leadership);
                selector.setId(request.thread());
                selector.start();
                leadership.begun.await();
                yield leadership.ended::countDown;
            }
            default -> throw request.unknown();
        };
    }

    private InterProcessReadWriteLock readWriteLock(String path) {
        return readWriteLocks.computeIfAbsent(path, unused -> new InterProcessReadWriteLock(client, path));
    }

    private static AutoCloseable lock(InterProcessMutex mutex, long waitMs) throws Exception {
        return mutex.acquire(waitMs, TimeUnit.MILLISECONDS) ? mutex::release : null;
    }

    private static final class Leadership extends LeaderSelectorListenerAdapter {
        final CountDownLatch begun = new CountDownLatch(1);
        final CountDownLatch ended = new CountDownLatch(1);

        @Override
        public void takeLeadership(CuratorFramework unused) throws InterruptedException {
            begun.countDown();
            ended.await();
        }
    }
}
