//! Repeated, misplaced and mistyped commands lose no data, and name their remedy.

use super::search::join_lines;
use dfs_tests::cluster::Machines;

mod as_root {
    use super::*;

    #[test]
    fn join_replaces_only_an_empty_file_system() {
        let (_machines, [alpha, beta]) = Machines::named(["alpha", "beta"]);
        let [ours, theirs] = [&alpha, &beta].map(|machine| machine.json("init --masters 1"));
        let token = ours["invitations"][0]["token"].as_str().unwrap();
        let join = format!("dfs join {token}");
        alpha.fails(&join, "runs the master");

        let (public, _) = token.rsplit_once('/').unwrap();
        beta.fails(
            &format!("dfs join {public}/{}", "a".repeat(26)),
            "cannot join",
        );
        let refusal = beta.fails(&format!("touch mnt/dfs/precious; {join}"), "still valid");
        for cluster in [&ours, &theirs] {
            assert!(
                refusal.contains(cluster["filesystem"].as_str().unwrap()),
                "{refusal}"
            );
        }
        beta.ok("rm mnt/dfs/precious");
        beta.until("dfs status --details | grep ' 1 inode$'");
        beta.ok(&format!(
            "{join}; touch mnt/dfs/shared; test ! -e var/lib/dfs/authority/ca.key"
        ));
        assert_eq!(beta.json("status")["filesystem"], ours["filesystem"]);

        let daemons = alpha.processes();
        alpha.ok("rm -r var/lib/dfs/identity/admin; dfs identity list; dfs init; ls mnt/dfs/shared; dfs check");
        assert_eq!(alpha.processes(), daemons);
    }

    #[test]
    fn a_failed_join_can_be_repeated_and_preserves_settings() {
        let (_machines, [alpha, beta]) = Machines::named(["alpha", "beta"]);
        alpha.fails("dfs init --close", "no master");
        let said = alpha.ok("dfs init --no-mount --masters 1; test ! -e mnt");
        let [first, second] = join_lines(&said);
        alpha.fails("dfs invite --read-only", "dfs invite client");
        beta.fails(&first[..first.len() - 3], "cut off");
        beta.ok("mkdir -p etc/dfs full; touch full/file; echo 'rack = r1' > etc/dfs/minion.toml");
        beta.fails(first, "minion.toml:1");
        beta.ok(r#"printf '# ours\r\nRack = "r1"\r\nthreds = 1\r\n' > etc/dfs/minion.toml"#);
        beta.fails(&format!("{first} --data full"), "name an empty folder");
        beta.ok("mkdir other; ln -s other link; chown -h 65534 link");
        beta.fails(&format!("{first} --identity link"), "another user's link");
        let join = format!("{first} --no-mount --data 'disk 1'");
        beta.fails(&join, "threads");
        beta.ok(&format!(
            "sed -i /threds/d etc/dfs/minion.toml; {join}; grep ours etc/dfs/minion.toml; test ! -e mnt"
        ));
        assert_eq!(alpha.json("status")["minions"][1]["rack"], "r1");

        let key = "cat var/lib/dfs/identity/minion/tls.key";
        let before = beta.ok(key);
        let again = beta.ok(&format!(
            r"printf '{second}\r\n' | iconv -t UTF-16 | dfs join - --new-keys"
        ));
        assert!(
            again.contains("beta is minion 2 (") && again.contains("disk 1"),
            "{again}"
        );
        assert_ne!(beta.ok(key), before);
        beta.ok("seq 50000 | dd of=mnt/dfs/file conv=fsync");
        beta.ok(&format!(
            "{} --identity namesake",
            alpha.ok("dfs invite client").trim()
        ));
        alpha.fails("dfs revoke beta", "choose by number");

        let line = alpha.ok("dfs invite admin");
        beta.ok(&format!(
            "{} --identity mine; dfs --identity mine audit",
            line.trim()
        ));
    }
}
