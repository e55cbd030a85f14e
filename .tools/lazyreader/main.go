// Command lazyreader makes and reads eStargz layers with the code of stargz-snapshotter, for "make lazy".
//
//	lazyreader convert TAR LAYER
//	lazyreader read IMAGE LAYER-DIGEST TOC-DIGEST WORK-DIR ORIGINAL-DIR FILE...
//
// "convert" prints the digest of the layer's table of contents. "read" mounts the snapshotter's FUSE file system with its
// default settings, compares each file with its original, and prints the seconds until the first and the last were read.
//
// It is a module of its own, so that the other tools do not depend on containerd and gRPC.
package main

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/containerd/containerd/v2/core/remotes/docker"
	"github.com/containerd/containerd/v2/pkg/reference"
	"github.com/containerd/stargz-snapshotter/estargz"
	stargzfs "github.com/containerd/stargz-snapshotter/fs"
	"github.com/containerd/stargz-snapshotter/fs/config"
	"github.com/containerd/stargz-snapshotter/fs/source"
)

func main() {
	var err error
	switch args := os.Args[1:]; {
	case len(args) == 3 && args[0] == "convert":
		err = convertLayer(args[1], args[2])
	case len(args) > 6 && args[0] == "read":
		err = readFiles(context.Background(), remoteLayer{args[1], args[2], args[3]}, args[4], args[5], args[6:])
	default:
		err = errors.New("usage: lazyreader convert TAR LAYER | read IMAGE LAYER-DIGEST TOC-DIGEST WORK-DIR ORIGINAL-DIR FILE [FILE...]")
	}
	if err != nil {
		log.Fatal(err)
	}
}

func convertLayer(tarPath, layerPath string) error {
	in, err := os.Open(tarPath)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	blob, err := estargz.Build(io.NewSectionReader(in, 0, info.Size()), estargz.WithCompressionLevel(gzip.BestSpeed))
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

// remoteLayer describes a layer as containerd passes it to a snapshotter, in the labels of its snapshot.
type remoteLayer struct{ image, digest, tocDigest string }

func resolvePlainHTTP(image reference.Spec) ([]docker.RegistryHost, error) {
	return docker.ConfigureDefaultRegistries(docker.WithPlainHTTP(docker.MatchAllHosts))(image.Hostname())
}

func readFiles(ctx context.Context, layer remoteLayer, workDir, originalDir string, names []string) (err error) {
	mountDir := filepath.Join(workDir, "mount")
	if err := os.MkdirAll(mountDir, 0o700); err != nil {
		return err
	}
	fs, err := stargzfs.NewFilesystem(workDir, config.Config{}, stargzfs.WithGetSources(source.FromDefaultLabels(resolvePlainHTTP)))
	if err != nil {
		return err
	}
	start := time.Now()
	if err := fs.Mount(ctx, mountDir, map[string]string{
		"containerd.io/snapshot/remote/stargz.reference": layer.image,
		"containerd.io/snapshot/remote/stargz.digest":    layer.digest,
		estargz.TOCJSONDigestAnnotation:                  layer.tocDigest,
	}); err != nil {
		return fmt.Errorf("mount %s: %w", layer.image, err)
	}
	defer func() { err = errors.Join(err, fs.Unmount(ctx, mountDir)) }()
	var first time.Duration
	for i, name := range names {
		// Another process reads, since one that waits for its own FUSE server can hang when it is killed.
		cmp := exec.CommandContext(ctx, "cmp", filepath.Join(mountDir, name), filepath.Join(originalDir, name))
		if out, err := cmp.CombinedOutput(); err != nil {
			return fmt.Errorf("compare %s: %w: %s", name, err, out)
		}
		if i == 0 {
			first = time.Since(start)
		}
	}
	fmt.Printf("%.2f %.2f\n", first.Seconds(), time.Since(start).Seconds())
	return nil
}
