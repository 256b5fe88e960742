//! A running group of coordinators is upgraded one by one to a build with a newer command format.

use std::collections::BTreeMap;
use std::time::Duration;

use millpond_net::control::{ControlAccess, ControlClient, ControlConfig, MountChecks};
use millpond_proto::{ErrorKind, MountPath};
use millpond_test_cluster::{Binaries, CoordinatorGroup, CoordinatorPlace, wait_for, wait_until};
use tokio::runtime::Runtime;

const PATIENCE: Duration = Duration::from_secs(60);

struct World {
    group: CoordinatorGroup,
    control: ControlClient,
    runtime: Runtime,
    mounts: usize,
}

impl World {
    fn leader(&self) -> usize {
        // A client of its own, so that the test's client must find a new leader by itself.
        let control = {
            let _entered = self.runtime.enter();
            let access = ControlAccess::default();
            ControlClient::with_access(self.group.addrs(), ControlConfig::default(), access)
                .unwrap()
        };
        let found = wait_for(PATIENCE, || {
            let members = self.runtime.block_on(control.coordinators()).ok()?;
            let leader = members.iter().find(|member| member.leads)?;
            self.group.index_at(&leader.addr)
        });
        found.expect("no coordinator leads")
    }

    /// Makes a change that all releases understand.
    fn adds_a_mount(&mut self) {
        self.mounts += 1;
        let path = MountPath::parse(&format!("/m{}", self.mounts)).unwrap();
        let added =
            self.control
                .add_mount(&path, "s3://bucket", BTreeMap::new(), Default::default());
        // If the first answer was lost, the repeated request finds the mount and is refused.
        let taken = self
            .runtime
            .block_on(added)
            .map_or_else(|e| e.kind(), |_| ErrorKind::Invalid);
        assert_eq!(taken, ErrorKind::Invalid);
    }

    /// Makes a change whose format is different in the next release.
    fn changes_options(&self) -> Result<(), String> {
        let path = MountPath::parse("/m1").unwrap();
        let set = [("region".to_owned(), "x".to_owned())].into();
        let changed = self
            .control
            .update_mount(&path, set, Vec::new(), MountChecks::default());
        let changed = self.runtime.block_on(changed);
        changed.map(|_| ()).map_err(|error| error.to_string())
    }
}

#[test]
fn coordinators_are_upgraded_one_by_one_while_the_group_works() {
    let dir = tempfile::tempdir().unwrap();
    let places = CoordinatorPlace::on_loopback(3, dir.path());
    let binaries = Binaries::build().unwrap();
    let group = CoordinatorGroup::start(&binaries, dir.path(), places).unwrap();
    let runtime = Runtime::new().unwrap();
    let config = ControlConfig {
        patience: PATIENCE,
        ..ControlConfig::default()
    };
    let control = {
        let _entered = runtime.enter();
        ControlClient::with_access(group.addrs(), config, Default::default()).unwrap()
    };
    let mut world = World {
        group,
        control,
        runtime,
        mounts: 0,
    };
    world.adds_a_mount();
    world.changes_options().unwrap();

    // The followers come first, so that the leader is the last to learn the new format.
    let leader = world.leader();
    let followers: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    for &index in &followers {
        world.group.kill(index);
        world.group.restart_as_next_release(index).unwrap();
        world.adds_a_mount();
    }
    // A coordinator of the next release may lead now, while an old one is still running. It refuses commands that the
    // old one would not understand, and accepts all others.
    world.group.kill(leader);
    world.group.restart(leader).unwrap();
    if world.leader() != leader {
        let refused = world.changes_options().unwrap_err();
        assert!(
            refused.contains("upgrade all coordinators first"),
            "{refused}"
        );
    }
    world.adds_a_mount();

    world.group.kill(leader);
    world.group.restart_as_next_release(leader).unwrap();
    wait_until(PATIENCE, || world.changes_options().is_ok()).unwrap();
    world.adds_a_mount();
    let status = world.runtime.block_on(world.control.status()).unwrap();
    assert_eq!(status.view.mounts.iter().count(), world.mounts);

    // A change needs only a majority. Once the last one leads, its log has all of them.
    let addr = world.group.addrs().swap_remove(leader);
    let members = world.runtime.block_on(world.control.coordinators());
    let last = members.unwrap().into_iter().find(|it| it.addr == addr);
    let id = last.unwrap().id;
    let leads = || {
        world
            .runtime
            .block_on(world.control.transfer_lead(id))
            .is_ok()
    };
    wait_until(PATIENCE, leads).unwrap();

    // A coordinator cannot be downgraded once the log contains a command of the new format.
    world.group.kill(leader);
    let refused = format!("{:#}", world.group.restart(leader).unwrap_err());
    assert!(refused.contains("written by a later release"), "{refused}");
}
