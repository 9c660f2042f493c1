package lockkeeper.interop;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;

/**
 * Runs calls from standard input, one request and one reply per line.
 *
 * <p>A request is {@code NUMBER THREAD OBJECT METHOD NAME ARGUMENT...}, with times in milliseconds.
 * Its reply is {@code NUMBER ok VALUE} or {@code NUMBER error CLASS: MESSAGE}. Requests for one thread
 * run one after the other on that thread, which owns what it locks; other threads run concurrently.
 */
final class Protocol {
    interface Library {
        Object perform(Request request) throws Exception;
    }

    private Protocol() {}

    static void serve(Library library) throws IOException {
        PrintStream replies = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        BufferedReader requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        NamedThreads threads = new NamedThreads();
        replies.println("ready");
        for (String line = requests.readLine(); line != null; line = requests.readLine()) {
            Request request = Request.parse(line);
            threads.run(request.thread(), () -> replies.println(request.number() + " " + answer(library, request)));
        }
        // Standard input closed. Exit like a crash, so that no clean-up changes what the test sees.
        Runtime.getRuntime().halt(0);
    }

    private static String answer(Library library, Request request) {
        try {
            return "ok " + library.perform(request);
        } catch (Exception | LinkageError error) {
            String message = String.valueOf(error.getMessage()).replace('\n', ' ');
            return "error " + error.getClass().getSimpleName() + ": " + message;
        }
    }
}
