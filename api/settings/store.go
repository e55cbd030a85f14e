package settings

import (
	"context"
	"errors"
)

// Record is a stored setting.
type Record struct {
	Key      string
	Value    []byte
	Revision uint64 // increases with every write of the key
}

// Change writes or deletes one setting.
type Change struct {
	Key   string
	Value []byte  // nil deletes the setting
	If    *uint64 // required revision; 0 requires the key to be absent, nil makes the write unconditional
}

// Store holds the settings of a mesh. Reads use this node's replica.
type Store interface {
	// Version changes whenever this node applies a change. It is called on every request, so it
	// must be cheap.
	Version() uint64
	// List returns all settings whose keys begin with prefix.
	List(prefix string) ([]Record, error)
	// Change makes all changes or none, and returns once this node has applied them. everywhere
	// reports whether every live node has. It returns ErrConflict if a revision does not match.
	Change(ctx context.Context, actor string, changes ...Change) (everywhere bool, err error)
	// Sync waits until this node's replica has every change that was committed before the call.
	Sync(ctx context.Context) error
	// ListRepositories returns at least the names in the metadata.Scope of a pattern, which the caller compares
	// with the pattern. A store that does not know them returns an error, and nothing is compared.
	ListRepositories(pattern string) ([]string, error)
}

// Reader lists settings. A Store lists what is committed; a Plan includes its staged changes.
type Reader interface {
	List(prefix string) ([]Record, error)
}

// EmptyStore has no settings and takes none. A dry run on it shows how a new mesh would answer.
type EmptyStore struct{}

// Version implements Store.
func (EmptyStore) Version() uint64 { return 0 }

// List implements Store.
func (EmptyStore) List(string) ([]Record, error) { return nil, nil }

// Change implements Store.
func (EmptyStore) Change(context.Context, string, ...Change) (bool, error) {
	return false, errors.ErrUnsupported
}

// Sync implements Store.
func (EmptyStore) Sync(context.Context) error { return nil }

// ListRepositories implements Store. Every rule for a new mesh would get a warning if the list were empty.
func (EmptyStore) ListRepositories(string) ([]string, error) { return nil, errors.ErrUnsupported }
