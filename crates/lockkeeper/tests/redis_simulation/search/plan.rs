//! Which kinds of incidents a run has, and in which order.

use std::time::Duration;

use fastrand::Rng;

use super::scenario::Chance;
use crate::fixture::Setup;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Cuts a master off from all other nodes, perhaps with some keepers or a sentinel.
    IsolateMaster,
    /// Cuts a replica off, freezes it, or lets it lag.
    LoseReplica,
    CutKeeper,
    SplitAtRandom,
    Freeze,
    Crash,
    Fill,
    Refuse,
    Silence,
    CloseIdle,
    /// Flushes a master's scripts, again and again.
    FlushScripts,
    KillClients,
    KillKeeper,
    FailOver,
    PromoteFreshCopy,
    /// Restarts a replica as a master, from any snapshot or from none.
    ForgetMaster,
    /// Crashes the master for long enough that the sentinels replace it.
    CrashMaster,
    ForbidProbe,
    MoveSlot,
    DemoteFormerMasters,
    MisleadResolver,
    RepointName,
}

impl Kind {
    /// What can happen to a setup. The more important kinds are listed several times.
    fn all_for(setup: Setup) -> Vec<Self> {
        use Kind::{
            CloseIdle, Crash, CrashMaster, CutKeeper, DemoteFormerMasters, FailOver, Fill, FlushScripts, ForbidProbe,
            ForgetMaster, Freeze, IsolateMaster, KillClients, KillKeeper, LoseReplica, MisleadResolver, MoveSlot,
            Refuse, RepointName, Silence, SplitAtRandom,
        };

        let common = [
            CutKeeper,
            SplitAtRandom,
            Freeze,
            Crash,
            Crash,
            Fill,
            Refuse,
            Silence,
            CloseIdle,
            FlushScripts,
            KillClients,
            KillKeeper,
        ];
        let with_voters = [
            IsolateMaster,
            IsolateMaster,
            IsolateMaster,
            LoseReplica,
            LoseReplica,
            Refuse,
            FailOver,
        ];
        let by_hand = [LoseReplica, FailOver, DemoteFormerMasters];
        let all_listed = [ForgetMaster, ForgetMaster, ForbidProbe];
        match setup {
            Setup::Server | Setup::Quorum => common.to_vec(),
            Setup::Proxy => [&common[..], &by_hand].concat(),
            Setup::HostName => [
                &common[..],
                &by_hand,
                &all_listed,
                &[MisleadResolver, RepointName].repeat(3),
            ]
            .concat(),
            Setup::Headless => [
                &common[..],
                &all_listed,
                &[CrashMaster, IsolateMaster, LoseReplica, FailOver],
            ]
            .concat(),
            Setup::Sentinel | Setup::SentinelService => [&common[..], &with_voters].concat(),
            Setup::Cluster => [&common[..], &with_voters, &[MoveSlot, Crash]].concat(),
        }
    }
}

/// How long an incident goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Span {
    Any,
    /// Long enough for a failover.
    Long,
    /// Long, or for good if it is the loss of one node that the deployment can bear.
    Lasting,
}

impl Span {
    pub(super) fn random_length(self, chance: &mut Rng) -> Duration {
        let long = 8_000..=45_000;
        let range = match self {
            Self::Any => chance.one_of(&[1..=500, 500..=2_500, 500..=2_500, 2_500..=8_000, long.clone(), long]),
            Self::Long | Self::Lasting => long,
        };
        chance.millis(range)
    }
}

pub(super) fn random_plan(setup: Setup, chance: &mut Rng) -> Vec<(Kind, Span)> {
    // A run has only a few kinds, so that it repeats and combines those.
    let all = Kind::all_for(setup);
    let kinds: Vec<_> = (0..chance.usize(2..=5)).map(|_| chance.one_of(&all)).collect();
    let mut plan: Vec<_> = (0..chance.usize(2..=9))
        .map(|_| (chance.one_of(&kinds), Span::Any))
        .collect();

    // Many mistakes do harm only once the master changes, or a node stays away.
    if setup.has_voters() && chance.bool() {
        plan.insert(chance.usize(..=plan.len()), (Kind::IsolateMaster, Span::Long));
    } else if matches!(setup, Setup::HostName | Setup::Proxy) && !chance.one_in(4) {
        let kind = chance.one_of(&[Kind::FailOver, Kind::FailOver, Kind::FailOver, Kind::PromoteFreshCopy]);
        plan.insert(chance.usize(..2), (kind, Span::Any));
    } else if setup.has_host_name() {
        let kind = match setup {
            Setup::Headless => chance.one_of(&[Kind::CrashMaster, Kind::ForgetMaster]),
            _ => Kind::ForgetMaster,
        };
        plan.insert(chance.usize(..2), (kind, Span::Any));
    }
    if chance.bool() {
        let kind = match setup.has_voters() {
            true => chance.one_of(&[Kind::LoseReplica, Kind::IsolateMaster, Kind::Crash]),
            false => Kind::Crash,
        };
        plan.push((kind, Span::Lasting));
    }
    plan
}
