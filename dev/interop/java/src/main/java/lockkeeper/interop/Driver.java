package lockkeeper.interop;

import java.io.IOException;

/** Serves the {@link Protocol} with Redisson. Requests use Redisson's own method names. */
public final class Driver {
    private Driver() {}

    public static void main(String[] arguments) throws IOException {
        Protocol.serve(new Objects(Options.parse(arguments).connect())::perform);
    }
}
