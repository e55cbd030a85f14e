package mesh_test

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// editedFiles returns files that compress to about 300 KB. Each has a line with the version.
func editedFiles(seed uint64, version int) (files [][]byte) {
	for i := range uint64(30) {
		files = append(files, fmt.Appendf(nil, "version %d\n%s", version*999, hex.EncodeToString(bytesOf(seed*100+i, 10_000))))
	}
	return files
}

func jarOf(t *testing.T, files ...[]byte) []byte {
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for i, content := range files {
		f, err := w.Create(fmt.Sprint(i))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(content); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func tarOf(t *testing.T, file []byte) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	headerErr := w.WriteHeader(&tar.Header{Name: "file", Size: int64(len(file))})
	if _, err := w.Write(file); errors.Join(headerErr, err, w.Close()) != nil {
		t.Fatal(headerErr, err)
	}
	return b.Bytes()
}

func zstdOf(t *testing.T, option zstd.EOption, parts ...[]byte) []byte {
	var b bytes.Buffer
	w, err := zstd.NewWriter(&b, option)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(slices.Concat(parts...)); errors.Join(err, w.Close()) != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// TestEncodingsOfLayers sends each kind of layer that only the second format handles, between the same
// two nodes.
func TestEncodingsOfLayers(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	simnet.Run(t, func(t *testing.T) {
		both := func(layer func(version int) []byte) upgrade { return upgrade{layer(1), layer(2)} }
		model := func(seed uint64, version int) []byte {
			return slices.Concat(bytesOf(1, version*100), bytesOf(seed, 300_000))
		}
		usual, wide := zstd.WithEncoderLevel(zstd.SpeedDefault), zstd.WithWindowSize(32<<20)
		rows := []struct {
			name string
			u    upgrade
			want string
		}{
			{name: "model in a tar", u: both(func(v int) []byte { return tarOf(t, model(20, v)) }), want: "made"},
			{name: "model", u: both(func(v int) []byte { return model(21, v) }), want: "made"},
			{name: "jar", u: both(func(v int) []byte { return jarOf(t, editedFiles(1, v)...) }), want: "made"},
			{name: "jar in a jar in a layer", want: "made",
				u: both(func(v int) []byte { return gzipOf(t, tarOf(t, jarOf(t, jarOf(t, editedFiles(2, v)...)))) })},
			{name: "zstd", u: both(func(v int) []byte { return zstdOf(t, usual, editedFiles(3, v)...) }), want: "made"},
			{name: "base with a large window", want: "made",
				u: upgrade{zstdOf(t, wide, append([][]byte{make([]byte, 13<<20)}, editedFiles(4, 1)...)...), tarOf(t, slices.Concat(editedFiles(4, 2)...))}},
			{name: "zstd with a large window", u: both(func(v int) []byte { return zstdOf(t, wide, editedFiles(5, v)...) }), want: "unknown_encoder"},
		}
		known := &fakeRelatives{bases: map[digest.Digest][]digest.Digest{}}
		for _, row := range rows {
			known.bases[row.u.d2()] = []digest.Digest{row.u.d1()}
		}
		c := newDeltaCluster(t, rows[0].u, option{config: func(cfg *mesh.BlobsConfig) { cfg.Relatives, cfg.AlwaysDeltas = known, true }}, "hub", "-ship")
		hub, ship := c.nodes[0], c.nodes[1]
		count := func(result string) (layers int64) {
			list, _ := ship.blobs.Deltas()
			for _, r := range list {
				if r.Result == result {
					layers += r.Layers
				}
			}
			return layers
		}
		crossed := map[string]int64{}
		for _, row := range rows {
			hub.hold(t, row.u.v1)
			hub.hold(t, row.u.v2)
			ship.hold(t, row.u.v1)
			before, _ := ship.receivedAndSaved()
			counted := count(row.want)
			ship.mustRead(t, row.u.v2)
			until(t, "the layer is stored", func() bool { return ship.holds(row.u.d2()) })
			after, _ := ship.receivedAndSaved()
			crossed[row.name] = after - before
			if count(row.want) != counted+1 || (row.want == "made" && after-before > int64(len(row.u.v2))/20) {
				t.Errorf("%s: %d of %d bytes crossed, want %s: %s", row.name, after-before, len(row.u.v2), row.want, ship.deltaResults())
			}
		}
		// Keep-alive records add a few bytes on a busy machine.
		if bare, inTar := crossed["model"], crossed["model in a tar"]; bare > inTar*11/10+200 {
			t.Errorf("%d bytes crossed for a model, and %d for it in a tar", bare, inTar)
		}
	})
}

// TestLinkSpeedDecidesWhetherArchivesOpen upgrades a jar in which a quarter of the entries change by one
// line. These cross in full if the archive stays closed.
func TestLinkSpeedDecidesWhetherArchivesOpen(t *testing.T) {
	t.Parallel()
	unchanged := slices.Concat(editedFiles(1, 0), editedFiles(2, 0), editedFiles(3, 0))
	u := upgrade{jarOf(t, slices.Concat(unchanged, editedFiles(4, 1))...), jarOf(t, slices.Concat(unchanged, editedFiles(4, 2))...)}
	for name, row := range map[string]struct {
		linkRate               int64
		isAlways               bool
		minPercent, maxPercent int64
	}{
		"slow link":           {512 << 10, false, 0, 2},
		"faster link":         {513 << 10, false, 10, 30},
		"faster link, always": {513 << 10, true, 0, 2},
	} {
		simulateCase(t, name, func(t *testing.T) {
			_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) { cfg.ZoneRate, cfg.AlwaysDeltas = row.linkRate, row.isAlways }})
			ship.mustRead(t, u.v2)
			until(t, "the layer is stored", func() bool { return ship.holds(u.d2()) })
			crossed, _ := ship.receivedAndSaved()
			if percent := 100 * crossed / int64(len(u.v2)); percent < row.minPercent || percent > row.maxPercent {
				t.Errorf("%d %% of the layer crossed, want %d to %d: %s", percent, row.minPercent, row.maxPercent, ship.deltaResults())
			}
		})
	}
}
