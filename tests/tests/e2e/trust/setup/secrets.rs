//! T9: known keys and tokens appear in no log, message, process list, data folder, backup or core file.

use super::search::contains;
use data_encoding::{BASE32_NOPAD, BASE64, HEXLOWER};
use dfs_tests::cluster::{Machine, Machines};
use std::fs;

/// The DER bytes before the scalar of a P-256 key: version 1, and an octet string of 32 bytes.
const BEFORE_SCALAR: [u8; 5] = [2, 1, 1, 4, 32];

/// The forms in which a program might print or store a secret.
fn forms(secret: &[u8]) -> [Vec<u8>; 3] {
    let debug = format!("{secret:?}");
    [
        secret.to_vec(),
        HEXLOWER.encode(secret).into(),
        debug.trim_matches(['[', ']']).into(),
    ]
}

fn keys_of(machine: &Machine, files: &str) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for file in machine.ok(&format!("ls var/lib/dfs/{files}")).lines() {
        let pem = fs::read_to_string(machine.root().join(file)).unwrap();
        let lines: Vec<_> = pem.lines().filter(|line| !line.starts_with('-')).collect();
        let der = BASE64.decode(lines.concat().as_bytes()).unwrap();
        let scalar = der.windows(5).position(|bytes| bytes == BEFORE_SCALAR);
        found.extend(forms(scalar.map_or(&der, |at| &der[at + 5..][..32])));
        found.push(lines[0].into());
        assert!(contains(pem.as_bytes(), &found[found.len() - 1]));
    }
    found
}

mod as_root {
    use super::*;

    #[test]
    fn known_secrets_are_found_only_in_their_own_files() {
        let (_machines, [alpha, beta]) = Machines::named(["alpha", "beta"]);
        let verbose = "export DFS_{MASTER,MINION,FUSE}_LOG=trace; ulimit -S -c hard";
        alpha.ok(&format!("{verbose}; dfs init; dfs invite > ../beta/token"));
        let token = beta.ok("cat token");
        let secret = token.trim().rsplit('/').next().unwrap();
        let frames =
            beta.capture(|| drop(beta.ok(&format!("{verbose}; dfs join - < token &> said"))));
        beta.ok(
            "seq -f confidential-%g 9000 > mnt/dfs/large; echo confidential > mnt/dfs/small
                 fails() { ! \"$@\"; }
                 { dfs join - < token; fails dfs join - --identity ../second < token
                   fails dfs join x$(cat token)/x y; dfs locate mnt/dfs/large; } &>> said",
        );
        alpha.ok("cat mnt/dfs/*; dfs backup backup
                  for command in status audit 'identity list' check; do dfs $command --json; done &> said");

        let mut secrets = keys_of(&alpha, "{authority/{ca.key,secret},identity/*/tls.key}");
        secrets.extend(keys_of(&beta, "identity/*/tls.key"));
        secrets.extend(forms(
            &BASE32_NOPAD
                .decode(secret.to_uppercase().as_bytes())
                .unwrap(),
        ));
        secrets.push(secret.into());
        let mut places = vec![("the traffic of a join".to_owned(), frames)];
        for machine in [&alpha, &beta] {
            for pid in machine.processes() {
                machine.ok(&format!(
                    "cat /proc/{pid}/{{cmdline,environ}} >> processes
                     grep 'core file size  *0 ' /proc/{pid}/limits; grep -x 00000000 /proc/{pid}/coredump_filter"
                ));
            }
            assert_eq!(
                machine.ok("grep -r confidential var/log || find var/lib/dfs/identity/* -perm /77"),
                ""
            );
            let files =
                "find . -xdev -type f ! -path '*/identity/*' ! -path '*/authority/*' ! -name token";
            for file in machine
                .ok(files)
                .lines()
                .map(|file| machine.root().join(file))
            {
                // A daemon may have renamed a temporary file meanwhile.
                let mut bytes = fs::read(&file).unwrap_or_default();
                // Log segments and the reserve are mostly padding.
                bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 32);
                places.push((file.display().to_string(), bytes));
            }
        }
        assert!(
            places
                .iter()
                .any(|(_, bytes)| contains(bytes, b"confidential-77"))
        );
        for (place, bytes) in &places {
            assert!(
                !secrets.iter().any(|secret| contains(bytes, secret)),
                "a secret is in {place}"
            );
        }
    }
}
