package lockkeeper.interop;

import java.util.concurrent.Semaphore;
import java.util.stream.Stream;
import org.redisson.api.RedissonClient;

/** The client itself, and its threads. */
final class ClientKind implements Objects.Kind {
    private final RedissonClient client;

    ClientKind(RedissonClient client) {
        this.client = client;
    }

    @Override
    public Object perform(Request request) {
        return switch (request.method()) {
            case "owner" -> owner(client);
            case "isAsleep" -> isAsleep(request.name());
            default -> throw request.unknown();
        };
    }

    /**
     * Whether the named thread is parked, waiting for a message. A thread that has only subscribed may
     * still miss one.
     */
    private static boolean isAsleep(String name) {
        return Thread.getAllStackTraces().entrySet().stream()
                .filter(entry -> entry.getKey().getName().equals(name))
                .flatMap(entry -> Stream.of(entry.getValue()))
                .anyMatch(frame -> frame.getClassName().equals(Semaphore.class.getName()));
    }

    /** Redisson's owner id for the calling thread. */
    static String owner(RedissonClient client) {
        return client.getId() + ":" + Thread.currentThread().threadId();
    }
}
