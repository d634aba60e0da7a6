// Remembers the names that each folder had at its last sync. A new name, a rename and a deletion are durable only then.
//
// Other threads still change the data folder during the failure. So the failure builds the durable state beside it, as
// POWER_NAMES/data, and the test puts that in its place. A hard link in POWER_NAMES keeps each file that had a durable name.

#include <dirent.h>
#include <limits.h>

struct name {
  struct name *next;
  ino_t inode;
  int is_folder;
  char text[NAME_MAX + 1];
};

struct folder {
  struct folder *next;
  ino_t inode;
  // While it is open, no other folder gets the same inode.
  int descriptor;
  struct name *names;
};

static struct folder *folders, *data_folder;

static void kept_path(char path[PATH_MAX], ino_t inode) {
  snprintf(path, PATH_MAX, "%s/%lu", getenv("POWER_NAMES"), (unsigned long)inode);
}

static struct folder *folder_with(ino_t inode) {
  struct folder *folder = folders;
  while (folder && folder->inode != inode) folder = folder->next;
  return folder;
}

// Returns the record of a folder, which is empty before its first sync. NULL if there is no such folder.
static struct folder *open_folder(int parent, const char *name) {
  struct stat status;
  int descriptor = openat(parent, name, O_RDONLY | O_DIRECTORY);
  if (descriptor < 0 || fstat(descriptor, &status) != 0) return NULL;
  struct folder *folder = folder_with(status.st_ino);
  if (folder) {
    close(descriptor);
    return folder;
  }
  folder = malloc(sizeof *folder);
  *folder = (struct folder){folders, status.st_ino, descriptor, NULL};
  return folders = folder;
}

// Returns the inode behind a name, or 0 if the name has just disappeared.
static ino_t keep(int parent, const struct dirent *entry) {
  if (entry->d_type == DT_DIR) {
    struct folder *folder = open_folder(parent, entry->d_name);
    return folder ? folder->inode : 0;
  }
  char new[PATH_MAX], kept[PATH_MAX];
  struct stat status;
  // Each new cold file syncs its folder. A link for each of the others would take far longer than the sync.
  kept_path(kept, entry->d_ino);
  if (access(kept, F_OK) == 0) return entry->d_ino;
  // The name can change its file at any time, so the inode comes from the link.
  kept_path(new, 0);
  if (linkat(parent, entry->d_name, AT_FDCWD, new, 0) != 0) return 0;
  if (stat(new, &status) != 0) abort();
  kept_path(kept, status.st_ino);
  if (access(kept, F_OK) == 0 ? unlink(new) : rename(new, kept)) abort();
  return status.st_ino;
}

// Makes the current names of a folder durable. Ignores a file.
static void remember_names(int descriptor) {
  struct folder *folder = open_folder(descriptor, ".");
  if (!folder) return;
  for (struct name *name; (name = folder->names); free(name)) folder->names = name->next;
  DIR *entries = fdopendir(openat(descriptor, ".", O_RDONLY));
  if (!entries) return;
  for (struct dirent *entry; (entry = readdir(entries));) {
    ino_t inode = entry->d_name[0] == '.' ? 0 : keep(descriptor, entry);
    if (!inode) continue;
    struct name *name = malloc(sizeof *name);
    *name = (struct name){folder->names, inode, entry->d_type == DT_DIR, ""};
    strcpy(name->text, entry->d_name);
    folder->names = name;
  }
  closedir(entries);
}

static void remember_tree(struct folder *folder) {
  remember_names(folder->descriptor);
  for (struct name *name = folder->names; name; name = name->next) {
    if (name->is_folder) remember_tree(folder_with(name->inode));
  }
}

static void remember_all_names(const char *path) { remember_tree(data_folder = open_folder(AT_FDCWD, path)); }

static void copy_folder(struct folder *folder, int parent, const char *text, unsigned *random) {
  if (*random && rand_r(random) % 2) remember_names(folder->descriptor);
  int copy = mkdirat(parent, text, 0700) == 0 ? openat(parent, text, O_RDONLY) : -1;
  for (struct name *name = folder->names; name; name = name->next) {
    char kept[PATH_MAX];
    kept_path(kept, name->inode);
    if (name->is_folder) {
      copy_folder(folder_with(name->inode), copy, name->text, random);
    } else if (linkat(AT_FDCWD, kept, copy, name->text, 0) != 0) {
      abort();
    }
  }
  close(copy);
}

// With a seed other than 0, a random half of the folders keep their unsynced changes.
static void build_durable_folder(unsigned seed) {
  copy_folder(data_folder, open(getenv("POWER_NAMES"), O_RDONLY), "data", &seed);
}
