// Command lazyreader reads eStargz layers with the code of stargz-snapshotter, for "make lazy".
//
//	lazyreader read IMAGE LAYER-DIGEST TOC-DIGEST WORK-DIR ORIGINAL-DIR FILE...
//
// It mounts the snapshotter's FUSE file system with its default settings, compares each file with its original, and
// prints the seconds until the first and the last were read.
//
// It is a module of its own, so that the other tools do not depend on containerd and gRPC.
package main

import (
	"context"
	"errors"
	"fmt"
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
	args := os.Args[1:]
	if len(args) < 7 || args[0] != "read" {
		log.Fatal("usage: lazyreader read IMAGE LAYER-DIGEST TOC-DIGEST WORK-DIR ORIGINAL-DIR FILE [FILE...]")
	}
	if err := readFiles(context.Background(), remoteLayer{args[1], args[2], args[3]}, args[4], args[5], args[6:]); err != nil {
		log.Fatal(err)
	}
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
