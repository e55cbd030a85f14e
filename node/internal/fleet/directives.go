package fleet

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"reflect"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// DirectiveSource fills in its fields of the directives. It reads only from, so that all nodes get the same result.
// Every write of a setting that it has read wakes all sites.
type DirectiveSource func(from settings.Reader, into *sitelist.Directives) error

// revisionRecorder writes the revision of each setting that is read. With these in the hash, an old report does
// not confirm directives that were withdrawn and given again.
type revisionRecorder struct {
	from settings.Reader
	to   io.Writer
}

// List implements settings.Reader.
func (r revisionRecorder) List(prefix string) ([]settings.Record, error) {
	records, err := r.from.List(prefix)
	for _, record := range records {
		fmt.Fprintln(r.to, record.Key, record.Revision)
	}
	return records, err
}

// readDirectives returns the directives of all sources, with their hash.
func (c *Centre) readDirectives(from settings.Reader) (d sitelist.Directives, err error) {
	h := sha256.New()
	for _, fill := range c.cfg.Directives {
		if err := fill(revisionRecorder{from, h}, &d); err != nil {
			return d, err
		}
	}
	if reflect.ValueOf(d).IsZero() {
		return sitelist.Directives{Hash: sitelist.NoDirectives}, nil
	}
	if len(d.Blocks) > 0 { // sites confirm blocks to one centre, and so again after a restore
		centre, err := c.centreID()
		if err != nil {
			return d, err
		}
		fmt.Fprintln(h, centre)
	}
	err = json.NewEncoder(h).Encode(d)
	d.Hash = hex.EncodeToString(h.Sum(nil)[:8])
	return d, err
}

// hasOtherDirectives reports whether a site that has named the hash have needs the directives. A site may name none.
func (e *evaluation) hasOtherDirectives(have string) bool {
	return have != "" && have != e.directives.Hash
}
