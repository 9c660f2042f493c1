//! What a node says about itself. The replies have only the fields that a keeper could use.

use super::Caller;
use crate::address::{NodeId, PORT, ip_of};
use crate::data::MEMORY_INFO;
use crate::replication::Feed;
use crate::resp::Reply;
use crate::world::World;

/// What `INFO` shows for a history that does not exist.
const NO_HISTORY: &str = "0000000000000000000000000000000000000000";

impl World {
    pub(super) fn hello(&self, id: NodeId) -> Reply {
        let node = &self.nodes[id];
        let mode = match (&node.sentinel, &node.member) {
            (Some(_), _) => "sentinel",
            (_, Some(_)) => "cluster",
            _ => "standalone",
        };

        let mut fields = vec![
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(self.deployment.release.version())),
            ("proto", Reply::Integer(3)),
            ("mode", Reply::bulk(mode)),
        ];
        if node.sentinel.is_none() {
            fields.push((
                "role",
                Reply::bulk(if self.is_master(id) { "master" } else { "replica" }),
            ));
        }
        Reply::Map(fields)
    }

    pub(super) fn info(&self, caller: Caller, section: &str) -> Reply {
        let node = &self.nodes[caller.node];
        Reply::Text(match section {
            "server" => {
                let uptime = self.unix_time().as_secs() - node.started.as_secs();
                format!("# Server\r\nrun_id:{}\r\nuptime_in_seconds:{uptime}\r\n", node.run_id)
            }
            "memory" => MEMORY_INFO.to_owned(),
            "stats" => {
                let bytes = u8::from(node.replication.has_input);
                format!("# Stats\r\ntotal_net_repl_input_bytes:{bytes}\r\n")
            }
            "replication" => self.replication_info(caller),
            _ => panic!("the model lacks INFO {section}"),
        })
    }

    fn replication_info(&self, caller: Caller) -> String {
        let replication = &self.nodes[caller.node].replication;
        let role = if self.is_master(caller.node) { "master" } else { "slave" };
        let mut lines = vec![
            "# Replication".to_owned(),
            format!("role:{role}"),
            format!("connected_slaves:{}", replication.feeds.len()),
        ];

        for (index, feed) in replication.feeds.values().enumerate() {
            let ip = ip_of(caller.process, feed.host);
            let state = if feed.is_online { "online" } else { "wait_bgsave" };
            let offset = feed.acknowledged;
            // The server subtracts two times in whole seconds.
            let lag = self.now.as_secs() - feed.heard.as_secs();
            let lag = if feed.is_online { lag } else { 0 };
            lines.push(format!(
                "slave{index}:ip={ip},port={PORT},state={state},offset={offset},lag={lag}"
            ));
        }

        let (former, former_end) = match &replication.former {
            Some((id, end)) => (id.as_str(), (end + 1).to_string()),
            None => (NO_HISTORY, "-1".to_owned()),
        };
        let first_offset = replication.backlog.map_or(0, |backlog| backlog.first_offset);
        lines.extend([
            format!("master_replid:{}", replication.history_id),
            format!("master_replid2:{former}"),
            format!("master_repl_offset:{}", replication.offset),
            format!("second_repl_offset:{former_end}"),
            format!("repl_backlog_active:{}", u8::from(replication.backlog.is_some())),
            format!("repl_backlog_first_byte_offset:{first_offset}\r\n"),
        ]);
        lines.join("\r\n")
    }

    pub(super) fn role(&self, caller: Caller) -> Reply {
        let replication = &self.nodes[caller.node].replication;
        let ip = |host| Reply::bulk(ip_of(caller.process, host));
        let offset = Reply::integer(replication.offset);

        Reply::Array(if let Some(upstream) = &replication.upstream {
            let state = if upstream.link.is_some() {
                "connected"
            } else {
                "connect"
            };
            let master = ip(self.nodes[upstream.master].host);
            vec![
                Reply::bulk("slave"),
                master,
                Reply::integer(PORT),
                Reply::bulk(state),
                offset,
            ]
        } else {
            let entry =
                |feed: &Feed| Reply::Array(vec![ip(feed.host), Reply::bulk(PORT), Reply::bulk(feed.acknowledged)]);
            let online = replication.feeds.values().filter(|feed| feed.is_online);
            vec![Reply::bulk("master"), offset, Reply::Array(online.map(entry).collect())]
        })
    }

    pub(super) fn client_list(&self, node: NodeId) -> Reply {
        let connections = self
            .connections
            .iter()
            .filter(|(_, connection)| connection.node == node);
        let sessions = connections.filter_map(|(id, connection)| Some((id, connection.session.as_ref()?)));
        Reply::Text(
            sessions
                .map(|(id, session)| format!("id={id} name={}\n", session.name))
                .collect(),
        )
    }
}
