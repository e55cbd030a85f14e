// Command packer compresses the archive on its standard input as a builder of images packs a layer: as docker and BuildKit
// do, with the encoder that Go had up to 1.26, as podman, buildah and skopeo do, with pgzip, as older versions of umoci
// do, with smaller chunks, or with the gzip of the Go that built it. The network lab upgrades layers of each kind.
// It also says which encoder made a layer, for the check of what real builders write.
package main

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"os"

	"github.com/klauspost/pgzip"

	"github.com/flotilla-registry/flotilla/internal/stablegzip"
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
		fmt.Fprintln(os.Stderr, "usage: packer docker|podman|umoci|go <ARCHIVE >LAYER\n       packer recipe LAYER")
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
	var compressor io.WriteCloser
	switch builder {
	case "docker":
		compressor = stablegzip.NewWriter(out)
	case "podman":
		compressor = pgzip.NewWriter(out)
	case "umoci":
		parallel := pgzip.NewWriter(out)
		if err := parallel.SetConcurrency(256<<10, 2); err != nil {
			return err
		}
		compressor = parallel
	case "go":
		compressor = gzip.NewWriter(out)
	default:
		return fmt.Errorf("%s is no builder that is known here", builder)
	}
	if _, err := io.Copy(compressor, archive); err != nil {
		return err
	}
	return compressor.Close()
}
