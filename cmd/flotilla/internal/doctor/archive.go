package doctor

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/durable"
)

const (
	// archiveTimeout allows for hundreds of nodes. A node that shows no progress ends the wait much sooner.
	archiveTimeout = time.Hour
	maxSummarySize = 16 << 20
)

// saveArchive writes the diagnostics of all nodes, and r, to a file that only its owner can read. It leaves no
// file if it fails.
func (d *doctor) saveArchive(ctx context.Context, name string, cpuProfile time.Duration, r report) (summary admin.DiagnosticsSummary, err error) {
	if d.client == nil {
		return summary, errors.New("no node can be reached")
	}
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() { // the rename would replace a device
		return summary, errors.New("it is not a regular file")
	}
	f, err := os.CreateTemp(filepath.Dir(name), ".flotilla-doctor-")
	if err != nil {
		return summary, err
	}
	ctx, cancel := context.WithTimeout(ctx, archiveTimeout)
	defer cancel()
	err = durable.WriteAndRename(f, name, func(w io.Writer) error {
		body, err := d.openDiagnostics(ctx, cpuProfile)
		if err != nil {
			return err
		}
		defer body.Close()
		summary, err = repackArchive(w, body, r)
		return err
	})
	return summary, err
}

func (d *doctor) openDiagnostics(ctx context.Context, cpuProfile time.Duration) (body io.ReadCloser, err error) {
	for _, s := range d.listAdminSessions() {
		if body, err = d.newAPIClient(s).Diagnostics(ctx, cpuProfile); !isRefusal(err) {
			break
		}
	}
	if isRefusal(err) {
		err = fmt.Errorf("%w; log in as an administrator with flotilla login, or name the mesh's secret with --secret-file", err)
	}
	return body, err
}

// repackArchive copies the entries of a node's archive into a compressed one, and adds r as doctor.json.
func repackArchive(w io.Writer, from io.Reader, r report) (summary admin.DiagnosticsSummary, _ error) {
	const folder = "flotilla-doctor/"
	z := gzip.NewWriter(w)
	in := tar.NewReader(from)
	out := tar.NewWriter(z)
	add := func(name string, size int64, content io.Reader) error {
		err := out.WriteHeader(&tar.Header{Name: folder + name, Mode: 0o600, Size: size, ModTime: time.Now().Truncate(time.Second)})
		if err == nil {
			_, err = io.Copy(out, content)
		}
		return err
	}
	for summary.Created.IsZero() {
		h, err := in.Next()
		switch {
		case err != nil:
			return summary, fmt.Errorf("the node's archive is incomplete: %w", err)
		case !fs.ValidPath(h.Name):
			return summary, fmt.Errorf("the node's archive has an entry named %.80q", h.Name)
		case h.Name == admin.DiagnosticsSummaryFile:
			text, _ := io.ReadAll(io.LimitReader(in, maxSummarySize)) // a text that is cut off is not valid JSON
			if err = json.Unmarshal(text, &summary); err == nil {
				err = add(h.Name, int64(len(text)), bytes.NewReader(text))
			}
		default:
			err = add(h.Name, h.Size, in)
		}
		if err != nil {
			return summary, err
		}
	}
	text, err := json.MarshalIndent(r, "", "  ")
	if err == nil {
		err = add("doctor.json", int64(len(text)), bytes.NewReader(text))
	}
	return summary, errors.Join(err, out.Close(), z.Close())
}
