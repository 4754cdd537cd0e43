//! Golden bytes and stored forms of the authority, and of everything that it signs.

use crate::{
    Authority, BlockKeys, Capability, Credentials, FileProblem, IdentityId, Refusal, Terms,
    hostile::{AUTHORITY, CLIENT, EXPORTED, genuine},
    write_private,
};
use data_encoding::HEXLOWER;
use std::{fs, os::unix::fs::PermissionsExt, path::Path};

fn keys(minion: u64, hour: u64) -> BlockKeys {
    AUTHORITY.block_keys(IdentityId(minion), hour)
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

/// The HMACs were computed independently, with Python's `hmac` module.
#[test]
fn formats_match_their_golden_bytes() {
    assert_eq!(
        HEXLOWER.encode(&genuine().to_bytes()),
        "0005110901010a1402020302\
         92c36f2137108f1df7bd948ac035add743a18729f1cc6a03015a6c3a3f09ea6f\
         89d969c4e9ec806a13f18c065469ac325c22f344177f09d047d62429cb73251c"
    );
    assert_eq!(
        HEXLOWER.encode(&AUTHORITY.receipt(b"position").0),
        "a93252d7822cb2b0aac97c5fa209e01ccb7f53bb08fabc426a871087e61c3fd2"
    );
    assert_eq!(
        AUTHORITY.export().expose(),
        EXPORTED.split_once('\n').unwrap().1
    );
}

#[test]
fn a_capability_fits_one_block_its_minions_and_three_hours() {
    let verdict = |filesystem, block, keys| genuine().verify(filesystem, block, &keys).map(drop);
    for hour in 4..=6 {
        assert_eq!(verdict(1, 42, keys(3, hour)), Ok(()));
    }
    assert_eq!(verdict(1, 42, keys(3, 7)), Err(Refusal::Expired));
    assert_eq!(verdict(1, 42, keys(3, 3)), Err(Refusal::Early));
    assert_eq!(verdict(1, 42, BlockKeys::default()), Err(Refusal::Early));
    assert_eq!(verdict(1, 42, keys(4, 5)), Err(Refusal::OtherMinion));
    assert_eq!(verdict(1, 43, keys(3, 5)), Err(Refusal::Forged));
    assert_eq!(verdict(2, 42, keys(3, 5)), Err(Refusal::Forged));
    let renewed = AUTHORITY.renewed().block_keys(IdentityId(3), 5);
    assert_eq!(verdict(1, 42, renewed), Err(Refusal::Forged));
}

#[test]
fn every_flipped_bit_of_a_capability_is_detected() {
    let (bytes, replicas) = (genuine().to_bytes(), [keys(2, 5), keys(3, 5)]);
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        if let Ok(decoded) = Capability::from_bytes(&flipped) {
            let accepting = replicas
                .iter()
                .filter(|keys| decoded.verify(1, 42, keys).is_ok());
            let in_a_tag = bit / 8 >= bytes.len() - 64;
            assert_eq!(accepting.count(), usize::from(in_a_tag), "bit {bit}");
        }
    }
}

#[test]
fn ranges_cover_exactly_their_bytes() {
    let ranges = vec![4..6, 1..4, 8..8, 9..12, 10..11];
    let terms = Terms {
        ranges: Some(ranges.clone()),
        ..genuine().terms().clone()
    };
    for start in 0..14 {
        for end in start..14 {
            let oracle = (start..end).all(|byte| ranges.iter().any(|range| range.contains(&byte)));
            assert_eq!(terms.covers(start..end), oracle, "{start}..{end}");
        }
    }
}

#[test]
fn a_receipt_fits_one_position_and_authority() {
    let receipt = AUTHORITY.receipt(b"here");
    assert!(AUTHORITY.accepts(&receipt, b"here"));
    assert!(!AUTHORITY.accepts(&receipt, b"there"));
    assert!(!Authority::generate(1).accepts(&receipt, b"here"));
}

#[test]
fn debug_output_has_no_secret() {
    let printed = format!("{:?}", (&*AUTHORITY, genuine(), keys(2, 5)));
    for hidden in [
        "secret: ***",
        "PrivateKey(***)",
        "tags: [***, ***]",
        "BlockKey(2, 5, ***)",
    ] {
        assert!(printed.contains(hidden), "{printed}");
    }
}

#[test]
fn saved_folders_are_private_and_load_again() {
    let top = tempfile::tempdir().unwrap();
    let [first, second] = ["authority", "identity/client"].map(|name| top.path().join(name));
    assert_eq!(Authority::load(&first).unwrap(), None);
    assert_eq!(Credentials::load(&second).unwrap(), None);
    let authority = AUTHORITY.renewed();
    let credentials = authority.credentials(CLIENT);
    authority.save(&first).unwrap();
    credentials.save(&second).unwrap();
    assert_eq!(Authority::load(&first).unwrap(), Some(authority));
    assert_eq!(Credentials::load(&second).unwrap(), Some(credentials));
    for folder in [first, second] {
        assert_eq!(mode(&folder), 0o700);
        let modes = fs::read_dir(folder)
            .unwrap()
            .map(|file| mode(&file.unwrap().path()));
        assert_eq!(modes.collect::<Vec<_>>(), [0o600; 3]);
    }
}

#[test]
fn an_interrupted_save_leaves_a_whole_authority() {
    for name in ["ca.crt", "ca.key", "secret"] {
        let folder = tempfile::tempdir().unwrap();
        AUTHORITY.save(folder.path()).unwrap();
        // A folder in the file's place stops the save at that file.
        fs::remove_file(folder.path().join(name)).unwrap();
        fs::create_dir(folder.path().join(name)).unwrap();
        let next = AUTHORITY.renewed();
        next.save(folder.path()).unwrap_err();
        assert_eq!(Authority::load(folder.path()).unwrap(), Some(next));
    }
}

#[test]
fn an_export_survives_an_editor() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("saved");
    for ending in ["\r\n", " \n  "] {
        let edited = AUTHORITY.export().expose().replace('\n', ending);
        write_private(&file, &format!("\u{feff}{edited}")).unwrap();
        assert_eq!(Authority::import(&file).unwrap(), *AUTHORITY);
    }
    write_private(&file, &EXPORTED[..EXPORTED.len() - 30]).unwrap();
    let error = Authority::import(&file).unwrap_err().to_string();
    assert!(
        error.contains("saved: expected a complete section"),
        "{error}"
    );
}

#[test]
fn an_exposed_or_foreign_key_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    let key = folder.path().join("tls.key");
    AUTHORITY.credentials(CLIENT).save(folder.path()).unwrap();
    let load_with = |mode| {
        fs::set_permissions(&key, fs::Permissions::from_mode(mode)).unwrap();
        Credentials::load(folder.path())
    };
    assert!(load_with(0o440).unwrap().is_some());
    let error = load_with(0o644).unwrap_err();
    assert!(matches!(error.problem, FileProblem::Exposed) && error.path == key);
    write_private(&key, EXPORTED).unwrap();
    let error = load_with(0o600).unwrap_err().to_string();
    assert!(
        error.contains("does not belong to the private key"),
        "{error}"
    );
}
