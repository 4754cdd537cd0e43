//! The links that a join tries, and machines with several addresses.

mod waiting_as_root {
    use super::super::{kill, start, three_lines, until_whole};
    use dfs_tests::cluster::Machines;

    const WRITE: &str = "seq 100000 > mnt/dfs/numbers; sync mnt/dfs/numbers";
    const READ: &str = "seq 100000 | cmp - mnt/dfs/numbers";

    #[test]
    fn a_laptop_on_a_second_network_joins_after_the_remedy_and_survives_a_failover() {
        let (_machines, [a, b, c, laptop]) = Machines::named(["a", "b", "c", "laptop"]);
        three_lines([&a, &b, &c]);
        a.ok(WRITE);
        laptop.ok("ip address flush dev eth0");
        for (machine, n) in [(&a, 1), (&b, 2), (&c, 3), (&laptop, 9)] {
            machine.ok(&format!("ip address add 100.64.0.{n}/24 dev eth0"));
        }
        let line = a.ok("dfs master lead a > /dev/null; dfs invite client --squash-root=no --advertise 100.64.0.1");
        let said = laptop.fails(&line, "repeat the command");
        for port in [7400, 7500] {
            assert!(
                said.contains(&format!("{}:{port}", b.host().address())),
                "{said}"
            );
        }
        for (machine, n) in [(&c, 3), (&b, 2), (&a, 1)] {
            for (daemon, port) in [("minion", 7500), ("master", 7400)] {
                let first = machine.host().address();
                machine.ok(&format!(
                    r#"sed -i '/^advertise/d' etc/dfs/{daemon}.toml
                    echo 'advertise = ["{first}:{port}", "100.64.0.{n}:{port}"]' >> etc/dfs/{daemon}.toml"#
                ));
                kill(machine, daemon);
                start(machine, daemon);
            }
        }
        until_whole(&a);
        a.until("dfs master lead b");
        laptop.ok(&line);
        laptop.ok(READ);
        kill(&b, "master");
        laptop.ok(WRITE);
        c.ok(READ);
    }

    #[test]
    fn a_minion_counts_only_once_it_is_reached_and_each_closed_port_is_named() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        a.ok("dfs init; for port in 7400 7500; do ip rule add dport $port prohibit; done");
        let line = a.ok("dfs invite all");
        for (daemon, port) in [("master", 7400), ("minion", 7500)] {
            let said = b.fails(&line, &format!("from a to this {daemon}"));
            assert!(
                said.contains(&format!("{}:{port}", b.host().address())),
                "{said}"
            );
            assert_eq!(a.json("status")["minions"].as_array().unwrap().len(), 1);
            a.ok(&format!("{WRITE}; ip rule del dport {port}"));
        }
        b.ok(&line);
        b.ok(READ);
    }

    #[test]
    fn a_further_address_must_belong_to_the_machine() {
        let (_machines, [a, b]) = Machines::named(["a", "b"]);
        a.ok("dfs init --no-mount");
        let line = a.ok("dfs invite minion | grep -o 'dfs join .*'");
        let options = format!("--advertise {},100.64.0.2", b.host().address());
        let join = format!("{} {options}", line.trim());
        for command in [&format!("dfs init {options}"), &join] {
            b.fails(command, "100.64.0.2 is not an address of this machine");
        }
        b.ok("ip address add 100.64.0.2/24 dev eth0");
        b.ok(&join);
    }

    #[test]
    fn a_default_route_of_ipv6_outranks_a_bridge() {
        let (_machines, [a]) = Machines::named(["a"]);
        a.ok(
            "ip address flush dev eth0; ip address add 172.17.0.1/16 dev eth0
              ip address add fd00::5/64 dev eth0 nodad; ip route add default via fd00::1",
        );
        let said = a.ok("dfs init --no-mount --no-minion");
        assert!(said.contains("at [fd00::5]:7400"), "{said}");
    }
}
