//! `dfs authority` as an administrator uses it, with real daemons on separate machines.

use dfs_tests::cluster::Machines;
use dfs_trust::Authority;

mod as_root {
    use super::*;

    #[test]
    fn an_administrator_exports_and_renews_the_authority() {
        let (_all, [alpha, beta, laptop]) = Machines::named(["alpha", "beta", "laptop"]);
        alpha.ok("dfs init");
        beta.ok(&alpha.ok("dfs invite"));
        laptop.ok(&alpha.ok("dfs invite admin"));
        beta.ok("seq 50000 > mnt/dfs/before");

        assert!(
            alpha
                .ok("dfs authority export saved; stat -c %a saved")
                .ends_with("600\n")
        );
        alpha.ok("dfs authority export - | cmp - saved");
        alpha.fails("dfs authority export saved", "it exists");
        alpha.fails("dfs authority export mnt/dfs/saved", "choose a local disk");
        laptop.fails("dfs authority export saved", "on a master's machine");
        beta.fails("dfs authority renew", "may not do");
        let exported = Authority::import(&alpha.root().join("saved")).unwrap();
        assert_eq!(
            laptop.json("authority status")["authority"],
            exported.generation().to_string()
        );

        // A person's identity changes over with its next command.
        let waiting = alpha.ok("dfs authority renew");
        assert!(
            waiting.contains("on laptop changes when it next connects"),
            "{waiting}"
        );
        laptop.ok("dfs status");
        alpha.until("dfs authority status | grep 'no other authority counts'");

        // A forced renewal does not lock out its own caller, and replaces the master's key.
        let master_key = || alpha.ok("sha256sum var/lib/dfs/identity/master/tls.key");
        let before = master_key();
        let forced = laptop.json("authority renew --now 2> advice");
        assert_eq!(forced["previous_counts"], false);
        assert_eq!(
            laptop.json("authority status")["authority"],
            forced["authority"]
        );
        assert_ne!(master_key(), before);

        let ended = alpha.ok("dfs authority renew; dfs authority renew --finish");
        assert!(ended.contains("on laptop must join again"), "{ended}");
        laptop.fails("dfs status", "join again");
        laptop.ok(&alpha.ok("dfs invite admin"));
        let audit = laptop.ok("dfs audit");
        assert_eq!(audit.matches("new authority").count(), 3, "{audit}");
        assert_eq!(audit.matches("export").count(), 2, "{audit}");

        beta.ok("seq 50000 > mnt/dfs/after; sync mnt/dfs/after");
        alpha.ok("seq 50000 | cmp - mnt/dfs/before; cmp mnt/dfs/before mnt/dfs/after");

        // The printed advice replaces all other keys of a copied disk.
        laptop.ok("cp -a ../alpha/var/lib/dfs/identity/admin copied");
        let thief = "dfs --identity copied identity list";
        laptop.ok(thief);
        alpha.until(&laptop.ok("grep 'dfs revoke' advice"));
        laptop.fails(thief, "revoked");
        alpha.ok("dfs init");
        alpha.until("seq 50000 | cmp - mnt/dfs/after");
    }
}
