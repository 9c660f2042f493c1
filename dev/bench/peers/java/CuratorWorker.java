import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** The worker for Curator's mutex and semaphore. */
public final class CuratorWorker extends Worker {
    private final List<CuratorFramework> clients = new ArrayList<>();
    private String root;

    public static void main(String[] arguments) {
        new CuratorWorker().serve();
    }

    @Override
    void connect(URI url, int count) throws InterruptedException {
        for (CuratorFramework client : clients) {
            client.close();
        }
        clients.clear();

        root = url.getPath();
        while (clients.size() < count) {
            CuratorFramework client = CuratorFrameworkFactory.newClient(
                    url.getAuthority(), LEASE_MS, LEASE_MS, new ExponentialBackoffRetry(100, 3));
            client.start();
            client.blockUntilConnected();
            clients.add(client);
        }
    }

    @Override
    Lock lock(int task, String object, String name) {
        CuratorFramework client = clients.get(task % clients.size());
        if (object.equals("Semaphore")) {
            return new InterProcessSemaphoreV2(client, root + "/" + name, PERMITS)::acquire;
        }
        InterProcessMutex mutex = new InterProcessMutex(client, root + "/" + name);
        return () -> {
            mutex.acquire();
            return mutex::release;
        };
    }
}
