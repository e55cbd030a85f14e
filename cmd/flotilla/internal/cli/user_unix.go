//go:build unix

package cli

import (
	"cmp"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// SwitchToDirOwner makes a process that runs as root continue as the owner of dir. The service runs
// as that user, and could not read files that root creates there.
func SwitchToDirOwner(dir string) error {
	info, err := os.Stat(dir)
	if err != nil || os.Geteuid() != 0 {
		return nil // the command itself reports a missing directory
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	if !ok || owner.Uid == 0 {
		return nil
	}
	if err := setCredentials(int(owner.Uid), int(owner.Gid), nil); err != nil {
		return fmt.Errorf("switch to the owner of %s: %w", dir, err)
	}
	return nil
}

// SwitchToUser makes a process that runs as root continue as the named user, with that user's groups
// and extraGroups. It reports whether the process then runs as that user.
func SwitchToUser(name string, extraGroups []string) (isUser bool, err error) {
	account, err := user.Lookup(name)
	if err != nil {
		return false, nil // a dynamic user, or one that only the C library can find
	}
	uid, _ := strconv.Atoi(account.Uid)
	if os.Geteuid() != 0 {
		return os.Geteuid() == uid, nil
	}
	ids, _ := account.GroupIds()
	for _, name := range extraGroups {
		if group, err := user.LookupGroup(name); err == nil {
			name = group.Gid
		}
		ids = append(ids, name)
	}
	var groups []int
	for _, id := range ids {
		if gid, err := strconv.Atoi(id); err == nil {
			groups = append(groups, gid)
		}
	}
	gid, _ := strconv.Atoi(account.Gid)
	if err := setCredentials(uid, gid, groups); err != nil {
		return false, fmt.Errorf("switch to the user %s: %w", name, err)
	}
	return true, nil
}

// IsOwnedByOther reports whether the file belongs to another user than that of this process.
func IsOwnedByOther(info os.FileInfo) bool {
	owner, ok := info.Sys().(*syscall.Stat_t)
	return ok && int(owner.Uid) != os.Geteuid()
}

// setCredentials changes the user last, because only root may change the groups.
func setCredentials(uid, gid int, groups []int) error {
	return cmp.Or(syscall.Setgroups(groups), syscall.Setgid(gid), syscall.Setuid(uid))
}
