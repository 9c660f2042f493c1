//! The session engine on the model of etcd, ZooKeeper and PostgreSQL.

mod model;
mod site;

use lockkeeper::simulation::Flavour::{self, Etcd, Postgres, ZooKeeper};

use self::site::{Site, commits};
