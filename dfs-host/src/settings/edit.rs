//! Changes single keys of a settings file, and preserves its other lines and comments.

use super::{error::SettingsError, file};
use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};
use toml::{Spanned, Value};

/// A settings file in memory. Its text is always valid.
#[derive(Clone, Debug)]
pub struct SettingsFile {
    path: PathBuf,
    text: String,
    changed: bool,
}

impl SettingsFile {
    /// Reads a file. A missing file has no settings.
    pub fn open(path: &Path) -> Result<SettingsFile, SettingsError> {
        let text = match path.try_exists() {
            Ok(false) => String::new(),
            _ => file::normal_text(&file::read(path)?),
        };
        file::parse(path, &text)?;
        Ok(SettingsFile {
            path: path.to_owned(),
            text,
            changed: false,
        })
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether [`SettingsFile::set`] has changed a value since the file was opened.
    pub fn is_changed(&self) -> bool {
        self.changed
    }

    /// The trimmed value of a key. Commas separate the items of a list.
    pub fn get(&self, key: &str) -> Option<String> {
        let settings = file::parse(&self.path, &self.text).expect("the text is valid");
        let setting = settings.into_iter().find(|setting| setting.key == key)?;
        Some(setting.values.join(",").trim().to_owned())
    }

    /// The trimmed items of a list; empty if the key is absent.
    pub fn list(&self, key: &str) -> Vec<String> {
        let value = self.get(key).unwrap_or_default();
        let items = value.split(',').map(|item| item.trim().to_owned());
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Replaces a key's value, or appends the key.
    pub fn set(&mut self, key: &str, value: impl Into<Value>) {
        let (before, value) = (
            self.get(key).map(|_| self.list(key)),
            value.into().to_string(),
        );
        let table: BTreeMap<String, Spanned<Value>> =
            toml::from_str(&self.text).expect("the text is valid");
        match table.iter().find(|(name, _)| file::normal_key(name) == key) {
            Some((_, old)) => self.text.replace_range(old.span(), &value),
            None => {
                let lines = format!("{}\n\n{key} = {value}\n", self.text.trim_end());
                lines.trim_start().clone_into(&mut self.text);
            }
        }
        self.changed |= Some(self.list(key)) != before;
    }

    /// Writes a changed or missing file atomically, as UTF-8. Mode, owner and symbolic links stay.
    pub fn save(&self) -> io::Result<()> {
        let old = fs::metadata(&self.path).ok();
        if old.is_some() && !self.changed {
            return Ok(());
        }
        let path = fs::canonicalize(&self.path).or_else(|_| std::path::absolute(&self.path))?;
        let folder = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
        fs::create_dir_all(folder)?;
        dfs_trust::replace_file(&path, &self.text, |file| {
            if let Some(old) = &old {
                fchown(file, Some(old.uid()), Some(old.gid()))?;
            }
            let mode = old.map_or(0o644, |old| old.mode());
            file.set_permissions(fs::Permissions::from_mode(mode))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_preserves_other_lines_and_cannot_add_a_key() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("minion.toml");
        let typed = "\u{feff}# ours\r\nMaster = [\r\n \" a:1 \",\r\n] # old\r\nrack = 'r'";
        fs::write(&path, typed).unwrap();
        let mut file = SettingsFile::open(&path).unwrap();
        file.set("master", vec!["a:1"]);
        assert!(!file.is_changed());
        file.set("master", vec!["b:2"]);
        file.set("host", "x\"\nlog = \"off");
        file.save().unwrap();
        let saved = fs::read_to_string(&path).unwrap();
        assert!(saved.starts_with("# ours\nMaster = [\"b:2\"] # old\nrack = 'r'\n"));
        let file = SettingsFile::open(&path).unwrap();
        assert_eq!(file.get("host").unwrap(), "x\"\nlog = \"off");
        assert_eq!(file.get("log"), None);
    }
}
