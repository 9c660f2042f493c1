//! Every object that Redisson has, held by Java and by Rust on one server.

mod crashes;
mod exclusion;
mod fair;
mod fenced;
mod latch;
mod load;
mod multi;
mod mutex;
mod permits;
mod redis_with_java;
mod rwlock;
mod semaphore;
mod spin;
