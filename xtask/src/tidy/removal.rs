//! Checks that the programs which run beside pods' volumes delete directory trees only through the node agent's module
//! `tree`. The standard library's `remove_dir_all` enters mounts, so it could erase a user's NFS share.

/// The folders of the crates that run on a node with the power to delete a pod's directories.
const FOLDERS: [&str; 3] = [
    "corten/src/",
    "node-agent/src/",
    "node-agent/supervisor/src/",
];

/// Adds an error if the Rust source `text` calls `remove_dir_all` outside its tests.
pub(super) fn check(file: &str, text: &str, errors: &mut Vec<String>) {
    if !FOLDERS.iter().any(|folder| file.starts_with(folder)) || file.contains("/tests") {
        return;
    }
    let code = text.split("#[cfg(test)]\nmod tests {").next();
    if code.is_some_and(|code| code.contains("remove_dir_all(")) {
        errors.push(format!(
            "{file}: `remove_dir_all` deletes through mounts; call `corten_node_agent::tree::remove`"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_and_other_crates_may_delete_through_mounts() {
        let call = "fs::remove_dir_all(dir)";
        let in_test = &format!("#[cfg(test)]\nmod tests {{ {call} }}");
        for (file, text, count) in [
            ("corten/src/host.rs", call, 1),
            ("corten/src/host.rs", in_test, 0),
            ("node-agent/src/images/tests.rs", call, 0),
            ("store/src/rocks.rs", call, 0),
        ] {
            let mut errors = Vec::new();
            check(file, text, &mut errors);
            assert_eq!(errors.len(), count, "{file}: {text}");
        }
    }
}
