//! Calls that start at an inode, and locks.

use std::sync::Arc;

use futures::future::join_all;
use millpond_proto::{ErrorKind, Lock, LockFamily, LockKind, LockRange};
use millpond_ufs::inodes::inode_path;
use millpond_ufs::{Attributes, RenameMode};
use millpond_volume::StoreOptions;

use super::support::{Rig, Server, assert_fails, identity, open};

over_both_databases!(
    a_path_from_an_inode_follows_its_directory_and_makes_no_loop_or_orphan,
    one_of_many_clients_gets_a_lock,
);

async fn quiet_rig(server: Server) -> Rig {
    Rig::format(server, &StoreOptions::new(), Default::default()).await
}

async fn a_path_from_an_inode_follows_its_directory_and_makes_no_loop_or_orphan(server: Server) {
    let (rig, none) = (quiet_rig(server).await, Attributes::default());
    let (one, two, mut numbers) = (&rig.ufs, rig.other().await, Vec::new());
    for dir in ["a", "a/in", "gone"] {
        one.create_dir(dir, &none).await.unwrap();
        numbers.push(identity(&one.stat(dir).await.unwrap()).0);
    }
    let [inner, gone] = [1, 2].map(|at| inode_path(numbers[at]));
    two.rename("a", "b", RenameMode::Replace).await.unwrap();
    two.remove_dir("gone").await.unwrap();

    one.create_dir(&format!("{inner}/new"), &none)
        .await
        .unwrap();
    two.stat("b/in/new").await.unwrap();
    assert_fails(
        one.rename("b", &format!("{inner}/b"), RenameMode::Replace)
            .await,
        "below itself",
    );
    assert_fails(
        one.rename(&format!("{inner}/new"), "b", RenameMode::Exchange)
            .await,
        "below itself",
    );
    let orphan = one.create_dir(&format!("{gone}/new"), &none).await;
    assert_eq!(orphan.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(one.stat(&gone).await.unwrap().nlink, Some(0));

    let part = open(&format!("{}/b/in", one.uri()), &StoreOptions::new())
        .await
        .unwrap();
    let new = identity(&part.stat("new").await.unwrap()).0;
    let contains = [new, numbers[0]].map(|number| part.inodes().unwrap().contains(number));
    assert!(matches!(
        join_all(contains).await[..],
        [Ok(true), Ok(false)]
    ));
}

async fn one_of_many_clients_gets_a_lock(server: Server) {
    let rig = quiet_rig(server).await;
    let (file, hosts) = (
        identity(&rig.put("f", "".into()).await).0,
        [Arc::clone(&rig.ufs), rig.other().await],
    );
    let lock = [Lock {
        path: String::new(),
        family: LockFamily::Flock,
        owner: 1,
        pid: 1,
        kind: LockKind::Exclusive,
        range: LockRange::WHOLE,
    }];
    let volume = |client: usize| hosts[client % 2].inodes().unwrap();
    for _ in 0..10 {
        let takes = (0..6).map(|client| volume(client).set_locks(file, client as u64, &lock));
        let granted: Vec<_> = join_all(takes)
            .await
            .into_iter()
            .map(|it| it.unwrap().is_ok())
            .collect();
        assert_eq!(granted.iter().filter(|it| **it).count(), 1);
        let holder = granted.iter().position(|it| *it).unwrap();
        assert!(
            volume(0)
                .test_locks(file, 9, &lock)
                .await
                .unwrap()
                .is_some()
        );
        assert!(
            volume(holder)
                .set_locks(file, holder as u64, &[])
                .await
                .unwrap()
                .is_ok()
        );
    }
}
