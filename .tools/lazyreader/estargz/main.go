// Command estargz converts a tar archive into an eStargz layer with the code of stargz-snapshotter, for "make lazy" and
// "make encoders". It prints the digest of the layer's table of contents.
//
//	estargz [-level N] TAR LAYER
package main

import (
	"compress/gzip"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/containerd/stargz-snapshotter/estargz"
)

func main() {
	level := flag.Int("level", gzip.BestCompression, "gzip level; the default is that of stargz-snapshotter")
	flag.Parse()
	if flag.NArg() != 2 {
		log.Fatal("usage: estargz [-level N] TAR LAYER")
	}
	if err := convertLayer(flag.Arg(0), flag.Arg(1), *level); err != nil {
		log.Fatal(err)
	}
}

func convertLayer(tarPath, layerPath string, level int) error {
	in, err := os.Open(tarPath)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	blob, err := estargz.Build(io.NewSectionReader(in, 0, info.Size()), estargz.WithCompressionLevel(level))
	if err != nil {
		return fmt.Errorf("convert %s: %w", tarPath, err)
	}
	defer blob.Close()
	out, err := os.Create(layerPath)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, blob)
	if err := errors.Join(err, out.Close()); err != nil {
		return err
	}
	fmt.Println(blob.TOCDigest())
	return nil
}
