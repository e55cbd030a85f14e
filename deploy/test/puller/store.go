package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
)

// storeRandomImages writes a new image for each line "REPOSITORY TAG" of names into the storage of CNCF distribution, which is
// many times faster than a push. All images share their bottom layer, which is as large as the next. It prints each line
// with the image's digest.
func storeRandomImages(folder string, names io.Reader, sizes []int64, architectures []string) error {
	shared, err := generateLayer(sizes[0])
	if err != nil {
		return err
	}

	storage := distributionStorage(filepath.Join(folder, "docker", "registry", "v2"))
	lines := bufio.NewScanner(names)
	for lines.Scan() {
		repository, tag, _ := strings.Cut(lines.Text(), " ")
		img, err := generateRandomImage([]layer{shared}, sizes, 0, architectures)
		if err != nil {
			return err
		}

		tagged, err := storage.writeImage(repository, tag, img)
		if err != nil {
			return err
		}
		fmt.Println(repository, tag, tagged)
	}
	return lines.Err()
}

// distributionStorage is the folder in which CNCF distribution has its blobs and repositories.
type distributionStorage string

// writeImage returns the digest that the tag points to.
func (s distributionStorage) writeImage(repository, tag string, img *randomImage) (digest.Digest, error) {
	for i, content := range slices.Concat(img.blobs, img.manifests) {
		hex := content.descriptor.Digest.Encoded()
		if err := s.writeFile(content.body, "blobs/sha256", hex[:2], hex, "data"); err != nil {
			return "", err
		}

		links := "_layers/sha256"
		if i >= len(img.blobs) {
			links = "_manifests/revisions/sha256"
		}
		err := s.writeFile([]byte(content.descriptor.Digest), "repositories", repository, links, hex, "link")
		if err != nil {
			return "", err
		}
	}

	tagged := img.manifests[len(img.manifests)-1].descriptor.Digest
	return tagged, s.writeFile([]byte(tagged), "repositories", repository, "_manifests/tags", tag, "current/link")
}

func (s distributionStorage) writeFile(content []byte, path ...string) error {
	name := filepath.Join(string(s), filepath.Join(path...))
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	return os.WriteFile(name, content, 0o644)
}
