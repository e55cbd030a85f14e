package download

import (
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/link"
)

// purposeKind is the reason for which a download starts. Others may join it later, see demandTable.
type purposeKind int

const (
	forCopy     purposeKind = iota // a caller waits for a durable copy
	forClient                      // a client reads the blob, here or through another node
	forProxy                       // a reader gets the bytes, and no copy is stored
	forPush                        // a push has offered the blob as a delta
	forRepair                      // no client waits, and this node must hold the blob
	forPrefetch                    // no client waits, and the copy counts towards the cache's size
	forImport                      // this node fetches the blob from an upstream
)

// purpose is what the starter of a download wants. It never changes, so any goroutine may read it.
type purpose struct {
	kind  purposeKind
	read  oci.Read
	cause link.Cause // of a repair; the default is link.CauseRepair

	skipsZoneHead bool // this node was itself asked as the head, or must leave no copy there
	isLowPriority bool // the push does not wait for this copy, so client traffic goes first
	expectsMiss   bool // the metadata does not know the blob, so other zones are asked at once
	resumesImport bool // another node began the import, so members may have a partial copy
}

// startsInBackground reports whether no client was waiting when the download started.
func (p *purpose) startsInBackground() bool { return p.kind == forRepair || p.kind == forPrefetch }

// storesCopy reports whether the bytes go to a local copy, which other nodes can follow.
func (p *purpose) storesCopy() bool { return p.kind != forProxy }

func (p *purpose) isImport() bool { return p.kind == forImport }
