//! Scripted faults on the model of one Redis server.

mod holds;
mod objects;
mod server;
