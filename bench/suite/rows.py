"""The rows of the published tables, in groups. Each maps a name in the results to its label."""

GROUPS = {
    "Large files": {
        "seqwrite": "write, then fsync",
        "seqread_cold": "read, cold",
        "seqread_warm": "read, warm",
        "overwrite_mid": "overwrite a part, then fsync",
        "par4_write": "write 4 at once, then fsync",
        "par4_read_cold": "read 4 at once, cold",
    },
    "Random 4 KiB in one file": {
        "randread_1": "read, cold",
        "randread_16": "read, cold, 16 threads",
        "randread_direct_1": "direct read",
        "randread_direct_16": "direct read, 16 threads",
        "randwrite_1": "write",
        "randwrite_fsync_1": "write and fsync",
        "randwrite_fsync_16": "write and fsync, 16 threads",
        "randrw70_16": "70 % reads, 30 % writes, 16 threads",
    },
    **{
        title: {
            f"{prefix}_create": "create",
            f"{prefix}_stat_cold": "stat, cold",
            f"{prefix}_stat_warm": "stat, warm",
            **{f"{prefix}_{call}": call for call in ("rename", "unlink", "mkdir", "rmdir")},
        }
        for title, prefix in (("Metadata, 1 process", "meta1"), ("Metadata, 8 processes", "meta8"))
    },
    "One large directory": {
        "bigdir_create_8": "create, 8 processes",
        "bigdir_ls_l_cold": "`ls -l`, cold",
        "bigdir_ls_l_warm": "`ls -l`, warm",
        "bigdir_unlink_8": "unlink, 8 processes",
    },
    "Files of 4 KiB": {
        "small_write": "write",
        "small_read_cold": "read, cold",
        "small_delete": "delete",
    },
    "Programs in new trees": {
        "tree_cp_r": "`cp -r`",
        "tree_tar_x": "`tar x`",
        "tree_find_stat_cold": "`find` and `stat`, cold",
        "tree_find_stat_warm": "`find` and `stat`, warm",
        "tree_rsync_same": "`rsync` without changes",
        "git_add_commit": "`git add` and `git commit`",
        "git_status": "`git status`",
        "tree_rm_rf": "`rm -rf`",
        "sqlite_insert": "SQLite, one insert per transaction",
    },
    "Programs in old trees, cold": {
        "aged_git_checkout": "`git checkout` of another branch",
        "aged_untar_over": "`tar x` over the tree",
        "aged_rsync_update": "`rsync` of a new version",
        "aged_sed_in_place": "`sed -i`",
        "aged_chmod_r": "`chmod -R`",
        "aged_grep_cold": "`grep -r`",
        "aged_read_photos": "read files of 300 kB",
        "aged_copy_photos_in": "copy in files of 300 kB",
        "aged_move_spool": "`mv` of empty files",
        "aged_rm_rf": "`rm -rf`",
    },
    "Three mounts at once": {
        "together_own_trees": "each writes small files into its own tree",
        "together_one_directory": "all write results into one directory",
        "together_maildir": "all deliver into a maildir, with fsync",
        "together_job_queue": "all claim job files by rename",
        "together_one_log": "all append to one log",
        "together_followed_log": "one appends to a log, two follow it",
        "together_locked_counter": "all increment a counter under a lock file",
        "together_web_servers": "all serve pages with locked sessions",
        "together_large_parts": "all write one file in parts of 4 MiB, then fsync",
        "together_small_parts": "all write one file in parts of 47 kB, then fsync",
        "together_watched_copy": "one copies files in, two list them",
        "together_read_what_another_wrote": "two read a tree that the third wrote",
        "together_edit_what_others_read": "one replaces files that two have cached",
        "together_shuffled_data_set": "two read a shuffled data set",
        "together_one_sqlite": "all insert into one SQLite database",
    },
}

ROWS = [name for rows in GROUPS.values() for name in rows]

# Each key names a program in bench/.
SUITES = {
    "fsbench": [name for name in ROWS if not name.startswith(("aged_", "together_"))],
    "aged": [name for name in ROWS if name.startswith("aged_")],
    "together": [name for name in ROWS if name.startswith("together_")],
}

SUITE_LABELS = {"fsbench": "new files and trees", "aged": "old trees", "together": "three mounts at once"}

# The rows of distant_jobs.py.
DISTANT = {
    "distant_ls_lR": "`ls -lR`",
    "distant_find": "`find`",
    "distant_grep_r": "`grep -r`",
    "distant_git_status": "`git status`",
    "distant_git_status_again": "`git status` again",
    "distant_python_import": "importing a Python package",
    "distant_compile": "compiling with 40 headers",
    "distant_tar_x": "`tar x`",
    "distant_rsync_tenth": "`rsync` of 12 changed files",
    "distant_rm_rf": "`rm -r`",
    "distant_save_10_times": "saving a document ten times",
    "distant_sqlite_10_commits": "ten SQLite commits",
    "distant_large_read": "reading the large file",
    "distant_large_write": "writing it durably",
    "distant_video_8_seeks": "eight seeks in a video",
    "distant_first_epoch": "reading 60 photos",
    "distant_second_epoch": "the same photos again",
    "distant_epoch_after_mount": "the same after a remount",
    "distant_ls_beside_upload": "`ls -l` during an upload",
}

LABELS = DISTANT | {name: label for rows in GROUPS.values() for name, label in rows.items()}

# `dfs bench` shows the figures of dfs with three masters in these rows as normal.
NORMAL_ROWS = [
    "seqwrite",
    "seqread_cold",
    "randwrite_fsync_1",
    "small_write",
    "small_read_cold",
    "meta1_create",
    "meta1_rename",
    "meta1_unlink",
]
