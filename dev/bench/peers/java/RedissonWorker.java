import java.net.URI;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RAtomicLong;
import org.redisson.api.RLock;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The worker for Redisson's lock, fair lock and semaphore. */
public final class RedissonWorker extends Worker {
    private RedissonClient client;

    public static void main(String[] arguments) {
        new RedissonWorker().serve();
    }

    @Override
    void connect(URI url) {
        if (client != null) {
            client.shutdown(0, 2, TimeUnit.SECONDS);
        }
        Config config = new Config().setLockWatchdogTimeout(LEASE_MS);
        // The process is frozen between its turns, for longer than the default timeout of a ping.
        config.useSingleServer().setAddress(url.toString()).setTimeout(60_000);
        client = Redisson.create(config);
    }

    @Override
    Lock lock(String object, String name) {
        if (object.equals("Semaphore")) {
            RPermitExpirableSemaphore semaphore = client.getPermitExpirableSemaphore(name);
            semaphore.trySetPermits(PERMITS);
            return () -> {
                String permit = semaphore.acquire(LEASE_MS, TimeUnit.MILLISECONDS);
                return () -> semaphore.release(permit);
            };
        }
        RLock lock = object.equals("FairMutex") ? client.getFairLock(name) : client.getLock(name);
        return () -> {
            lock.lock();
            return lock::unlock;
        };
    }

    @Override
    void increment(String key) {
        RAtomicLong counter = client.getAtomicLong(key);
        counter.set(counter.get() + 1);
    }
}
