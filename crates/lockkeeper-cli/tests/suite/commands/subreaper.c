// Preloaded into the program: it adopts orphans as process 1 does, which needs no namespace and no privilege.
#include <stdlib.h>
#include <sys/prctl.h>

__attribute__((constructor)) static void adopt_orphans(void) {
    unsetenv("LD_PRELOAD");
    prctl(PR_SET_CHILD_SUBREAPER, 1);
}
