// Command packer compresses the archive on its standard input as a builder of images packs a layer: as docker and BuildKit
// do, with the encoder that Go had up to 1.26, or as podman, buildah and skopeo do, with pgzip. The network lab upgrades
// layers of each kind. It also says which encoder made a layer, for the check of what real builders write.
package main

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"os"

	"github.com/klauspost/pgzip"
	"github.com/moby/buildkit/util/compression/go126flate"
)

func main() {
	out := bufio.NewWriterSize(os.Stdout, 1<<20)
	var err error
	switch {
	case len(os.Args) == 2:
		err = pack(os.Args[1], out, os.Stdin)
	case len(os.Args) == 3 && os.Args[1] == "recipe":
		var found string
		found, err = recipe(os.Args[2])
		fmt.Fprintln(out, found)
	default:
		fmt.Fprintln(os.Stderr, "usage: packer docker|podman <ARCHIVE >LAYER\n       packer recipe LAYER")
		os.Exit(2)
	}
	if err == nil {
		err = out.Flush()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "packer:", err)
		os.Exit(1)
	}
}

func pack(builder string, out io.Writer, archive io.Reader) error {
	switch builder {
	case "docker":
		return docker(out, archive)
	case "podman":
		z := pgzip.NewWriter(out)
		if _, err := io.Copy(z, archive); err != nil {
			return err
		}
		return z.Close()
	}
	return fmt.Errorf("%s is no builder that is known here", builder)
}

// docker writes a gzip member of its own, since Go's gzip uses the encoder of the Go at hand.
func docker(out io.Writer, archive io.Reader) error {
	if _, err := out.Write([]byte{0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255}); err != nil {
		return err
	}
	z, err := go126flate.NewWriter(out, go126flate.DefaultCompression)
	if err != nil {
		return err
	}
	sum := crc32.NewIEEE()
	size, err := io.Copy(z, io.TeeReader(archive, sum))
	if err != nil {
		return err
	}
	if err := z.Close(); err != nil {
		return err
	}
	end := binary.LittleEndian.AppendUint32(nil, sum.Sum32())
	_, err = out.Write(binary.LittleEndian.AppendUint32(end, uint32(size)))
	return err
}
