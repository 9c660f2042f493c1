import io.netty.channel.EventLoopGroup;
import io.netty.channel.MultiThreadIoEventLoopGroup;
import io.netty.channel.nio.NioIoHandler;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RAtomicLong;
import org.redisson.api.RCountDownLatch;
import org.redisson.api.RLock;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The worker for Redisson's locks, semaphores and latch. */
public final class RedissonWorker extends Worker {
    /** The process is frozen between its turns, for longer than the default timeout of a ping. */
    private static final int TIMEOUT_MS = 60_000;

    private final List<RedissonClient> clients = new ArrayList<>();
    private final EventLoopGroup sharedThreads = new MultiThreadIoEventLoopGroup(NioIoHandler.newFactory());

    public static void main(String[] arguments) {
        new RedissonWorker().serve();
    }

    @Override
    void connect(URI url, int count) {
        for (RedissonClient client : clients) {
            client.shutdown(0, 2, TimeUnit.SECONDS);
        }
        clients.clear();

        while (clients.size() < count) {
            clients.add(Redisson.create(config(url, count)));
        }
    }

    /** With the defaults, a hundred clients would have thousands of threads and idle connections. */
    private Config config(URI url, int count) {
        Config config = new Config().setLockWatchdogTimeout(LEASE_MS);
        if (count > 1) {
            config.setEventLoopGroup(sharedThreads);
        }

        String address = "redis://" + url.getAuthority().split(",")[0];
        if (url.getScheme().equals("redis+cluster")) {
            var cluster = config.useClusterServers().addNodeAddress(address).setTimeout(TIMEOUT_MS);
            int idle = Math.max(1, cluster.getMasterConnectionMinimumIdleSize() / count);
            cluster.setMasterConnectionMinimumIdleSize(idle).setSlaveConnectionMinimumIdleSize(idle);
        } else if (url.getScheme().equals("redis+sentinel")) {
            var sentinels = config.useSentinelServers().setMasterName(url.getPath().substring(1));
            sentinels.addSentinelAddress(address).setTimeout(TIMEOUT_MS);
            int idle = Math.max(1, sentinels.getMasterConnectionMinimumIdleSize() / count);
            sentinels.setMasterConnectionMinimumIdleSize(idle).setSlaveConnectionMinimumIdleSize(idle);
        } else {
            var server = config.useSingleServer().setAddress(address).setTimeout(TIMEOUT_MS);
            server.setConnectionMinimumIdleSize(Math.max(1, server.getConnectionMinimumIdleSize() / count));
        }
        return config;
    }

    private RedissonClient client(int task) {
        return clients.get(task % clients.size());
    }

    @Override
    Lock lock(int task, String object, String name) {
        RedissonClient client = client(task);
        return switch (object) {
            case "Mutex" -> adapt(client.getLock(name));
            case "FairMutex" -> adapt(client.getFairLock(name));
            case "ReadLock" -> adapt(client.getReadWriteLock(name).readLock());
            case "WriteLock" -> adapt(client.getReadWriteLock(name).writeLock());
            case "TwoOfTen" -> adapt(twoOfTen(client, name));
            case "Semaphore" -> adapt(client.getPermitExpirableSemaphore(name), PERMITS);
            case "SmallSemaphore" -> adapt(client.getPermitExpirableSemaphore(name), FEW_PERMITS);
            case "CountingSemaphore" -> adapt(client.getSemaphore(name));
            default -> throw new IllegalArgumentException("Redisson has no " + object);
        };
    }

    @Override
    Latch latch(int task, String name) {
        RCountDownLatch latch = client(task).getCountDownLatch(name);
        return new Latch(() -> latch.trySetCount(1), latch::await, latch::countDown);
    }

    /** Sorts the names, because Redisson locks them in the given order, and would deadlock for seconds. */
    private static RLock twoOfTen(RedissonClient client, String name) {
        int one = ThreadLocalRandom.current().nextInt(10);
        int other = (one + ThreadLocalRandom.current().nextInt(1, 10)) % 10;
        return client.getMultiLock(
                client.getLock(name + ":" + Math.min(one, other)), client.getLock(name + ":" + Math.max(one, other)));
    }

    private static Lock adapt(RPermitExpirableSemaphore semaphore, int permits) {
        semaphore.trySetPermits(permits);
        return () -> {
            String permit = semaphore.acquire(LEASE_MS, TimeUnit.MILLISECONDS);
            return () -> semaphore.release(permit);
        };
    }

    private static Lock adapt(RSemaphore semaphore) {
        semaphore.trySetPermits(FEW_PERMITS);
        return () -> {
            semaphore.acquire();
            return semaphore::release;
        };
    }

    private static Lock adapt(RLock lock) {
        return () -> {
            lock.lock();
            return lock::unlock;
        };
    }

    @Override
    void increment(String key) {
        RAtomicLong counter = client(0).getAtomicLong(key);
        counter.set(counter.get() + 1);
    }
}
