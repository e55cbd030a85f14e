package catalogtest

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// DamageRecords makes the records whose keys begin with prefix undecodable, and fails the test if there is none.
// dir is the Config.Dir of a catalog that is closed. metadata/state/keys.go has the layout of the keys.
func DamageRecords(t testing.TB, dir, prefix string) {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, "state", "db-*"))
	if len(paths) != 1 {
		t.Fatalf("%s has the databases %q, %v; want one", dir, paths, err)
	}

	db, err := pebble.Open(paths[0], &pebble.Options{})
	requireSuccess(t, err)
	keys, err := db.NewIter(&pebble.IterOptions{LowerBound: []byte(prefix), UpperBound: append([]byte(prefix), 0xff, 0xff, 0xff, 0xff)})
	requireSuccess(t, err)

	if !keys.First() {
		t.Errorf("no key of the metadata begins with %q", prefix)
	}
	for ; keys.Valid(); keys.Next() {
		requireSuccess(t, db.Set(keys.Key(), []byte{0xff}, pebble.NoSync))
	}
	requireSuccess(t, errors.Join(keys.Close(), db.Close()))
}

// CopyWithDamage returns a copy of the catalog's state after DamageRecords. It is closed when the test ends.
func CopyWithDamage(t testing.TB, catalog *metadata.Catalog, prefix string) *state.State {
	t.Helper()
	dir := t.TempDir()
	cfg := state.Config{Dir: filepath.Join(dir, "state"), Log: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Errorf("fatal: %v", err) }}

	backup, err := catalog.Backup(t.Context())
	requireSuccess(t, err)
	whole, err := state.Open(cfg)
	requireSuccess(t, err)
	requireSuccess(t, errors.Join(whole.Restore(backup), whole.Close(), backup.Close()))

	DamageRecords(t, dir, prefix)

	damaged, err := state.Open(cfg)
	requireSuccess(t, err)
	t.Cleanup(func() { requireSuccess(t, damaged.Close()) })
	return damaged
}

func requireSuccess(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
