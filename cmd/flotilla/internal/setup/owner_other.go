//go:build !unix

package setup

import (
	"errors"
	"io/fs"
)

func findServiceUser(string) (owner, error) {
	return owner{}, errors.New("a machine file needs Linux with systemd")
}

func readOwner(fs.FileInfo) owner { return owner{} }
