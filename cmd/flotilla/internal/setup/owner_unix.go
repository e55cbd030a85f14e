//go:build unix

package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// findServiceUser returns the user that a unit names, or else that of this process.
func findServiceUser(name string) (owner, error) {
	if name == "" {
		return owner{os.Geteuid(), os.Getegid()}, nil
	}
	if os.Geteuid() != 0 {
		return owner{}, errors.New("only root can give files to the service's user: run the command with sudo")
	}

	account, err := user.Lookup(name)
	if err != nil {
		return owner{}, fmt.Errorf("find the user of flotilla.service: %w", err)
	}
	uid, uidErr := strconv.Atoi(account.Uid)
	gid, gidErr := strconv.Atoi(account.Gid)
	return owner{uid, gid}, errors.Join(uidErr, gidErr)
}

func readOwner(info fs.FileInfo) owner {
	stat := info.Sys().(*syscall.Stat_t)
	return owner{int(stat.Uid), int(stat.Gid)}
}
