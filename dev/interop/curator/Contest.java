package lockkeeper.interop;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.LongStream;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;

/** Runs the benchmark's load, which bench/src/consensus/contest.rs describes. */
final class Contest {
    private final Callable<CuratorFramework> connect;
    // Clients and threads are kept, so that only the warm-up pays for them.
    private final List<CuratorFramework> clients = new ArrayList<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();

    Contest(Callable<CuratorFramework> connect) {
        this.connect = connect;
    }

    String run(Request request) throws Exception {
        while (clients.size() < request.count(0)) {
            clients.add(connect.call());
        }
        List<Callable<LongStream>> tasks = new ArrayList<>();
        long start = System.nanoTime();
        for (int task = 0; task < request.count(1); task++) {
            InterProcessMutex mutex = new InterProcessMutex(clients.get(task % request.count(0)), request.name());
            tasks.add(() -> contend(mutex, start, request.number(2), request.number(3)));
        }
        StringBuilder reply = new StringBuilder();
        for (Future<LongStream> times : threads.invokeAll(tasks)) {
            times.get().forEach(time -> reply.append(time - start).append(' '));
        }
        return reply.toString();
    }

    private static LongStream contend(InterProcessMutex mutex, long start, long holdMs, long lengthMs) throws Exception {
        LongStream.Builder times = LongStream.builder();
        for (long asked = System.nanoTime(); asked - start < lengthMs * 1_000_000; asked = System.nanoTime()) {
            mutex.acquire();
            times.add(asked).add(System.nanoTime());
            pause(holdMs);
            times.add(System.nanoTime());
            mutex.release();
            pause(holdMs / 4);
        }
        return times.build();
    }

    /** A sleep of no time would yield, which can cost a whole time slice. */
    private static void pause(long milliseconds) throws InterruptedException {
        if (milliseconds > 0) {
            Thread.sleep(milliseconds);
        }
    }
}
