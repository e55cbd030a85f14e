package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	typeIndex    = "application/vnd.oci.image.index.v1+json"
	typeManifest = "application/vnd.oci.image.manifest.v1+json"
	typeConfig   = "application/vnd.oci.image.config.v1+json"
	typeLayer    = "application/vnd.oci.image.layer.v1.tar+gzip"
)

// image writes an image for several platforms into an OCI layout: the same image
// as deploy/Dockerfile makes, with the licences in it.
type image struct {
	folder    string
	source    *source
	platforms []descriptor
}

type descriptor struct {
	MediaType   string            `json:"mediaType"`
	Digest      string            `json:"digest"`
	Size        int               `json:"size"`
	Platform    *platform         `json:"platform,omitempty"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

type platform struct {
	Architecture string `json:"architecture"`
	OS           string `json:"os"`
	Variant      string `json:"variant,omitempty"`
}

// manifest is an image's, or an index.
type manifest struct {
	SchemaVersion int               `json:"schemaVersion"`
	MediaType     string            `json:"mediaType"`
	Config        *descriptor       `json:"config,omitempty"`
	Layers        []descriptor      `json:"layers,omitempty"`
	Manifests     []descriptor      `json:"manifests,omitempty"`
	Annotations   map[string]string `json:"annotations,omitempty"`
}

// config is the configuration that a container runtime reads from an image.
type config struct {
	platform
	Created time.Time `json:"created"`
	Config  struct {
		User         string
		Env          []string
		Entrypoint   []string
		Cmd          []string
		ExposedPorts map[string]struct{}
		Volumes      map[string]struct{}
		Labels       map[string]string
	} `json:"config"`
	RootFS struct {
		Type    string   `json:"type"`
		DiffIDs []string `json:"diff_ids"`
	} `json:"rootfs"`
}

// add writes the image of one platform, named as Go names it.
func (i *image) add(name, bin string) error {
	data, err := os.ReadFile(bin)
	if err != nil {
		return err
	}
	plain, err := i.layer(data)
	if err != nil {
		return err
	}
	var packed bytes.Buffer
	z, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	if err != nil {
		return err
	}
	if _, err := z.Write(plain); err != nil {
		return err
	}
	if err := z.Close(); err != nil {
		return err
	}
	layer, err := i.blob(typeLayer, packed.Bytes())
	if err != nil {
		return err
	}
	os, arch, _ := strings.Cut(name, "/")
	on := platform{Architecture: arch, OS: os}
	if arch == "arm" {
		on.Variant = "v6" // runtimes on ARMv7 accept it too
	}
	described, err := i.document(typeConfig, i.config(on, digest(plain)))
	if err != nil {
		return err
	}
	made, err := i.document(typeManifest, manifest{SchemaVersion: 2, MediaType: typeManifest, Config: &described, Layers: []descriptor{layer}})
	made.Platform = &on
	i.platforms = append(i.platforms, made)
	return err
}

// layer returns the image's file system as a tar: the binary, a data folder that the node's
// user owns, root certificates for HTTPS upstreams, and the licences.
func (i *image) layer(bin []byte) ([]byte, error) {
	const user = 65532
	files := []file{
		{"flotilla", bin, 0o755},
		{"data/", nil, 0o755},
		{"etc/", nil, 0o755},
		{"etc/ssl/", nil, 0o755},
		{"etc/ssl/certs/", nil, 0o755},
		{caBundlePath, caBundle(), 0o644},
		{"licenses/", nil, 0o755},
		{"licenses/CA-CERTIFICATES", []byte(caBundleNotice), 0o644},
	}
	for _, f := range i.source.shared {
		files = append(files, file{"licenses/" + f.name, f.data, f.mode})
	}
	var out bytes.Buffer
	t := tar.NewWriter(&out)
	for _, f := range files {
		header := tar.Header{Name: f.name, Mode: f.mode}
		if strings.HasSuffix(f.name, "/") {
			header.Typeflag = tar.TypeDir
		}
		if f.name == "data/" {
			header.Uid = user
			header.Gid = user
		}
		if err := writeEntry(t, header, f.data, i.source.date); err != nil {
			return nil, err
		}
	}
	err := t.Close()
	return out.Bytes(), err
}

func (i *image) config(on platform, layer string) config {
	c := config{platform: on, Created: i.source.date.UTC()}
	c.Config.User = "65532:65532"
	c.Config.Env = []string{"FLOTILLA_DATA=/data"}
	c.Config.Entrypoint = []string{"/flotilla"}
	c.Config.Cmd = []string{"serve"}
	c.Config.ExposedPorts = map[string]struct{}{"5000/tcp": {}, "5001/tcp": {}, "5002/tcp": {}, "5002/udp": {}}
	c.Config.Volumes = map[string]struct{}{"/data": {}}
	c.Config.Labels = i.labels()
	c.RootFS.Type = "layers"
	c.RootFS.DiffIDs = []string{layer}
	return c
}

func (i *image) labels() map[string]string {
	return map[string]string{
		"org.opencontainers.image.title":    "flotilla",
		"org.opencontainers.image.source":   homepage,
		"org.opencontainers.image.version":  i.source.version,
		"org.opencontainers.image.revision": i.source.commit,
		"org.opencontainers.image.licenses": "Apache-2.0",
	}
}

// close writes the index of all platforms, and names it by the version. Without a
// platform that images are for there is no layout.
func (i *image) close() error {
	if len(i.platforms) == 0 {
		return nil
	}
	all, err := i.document(typeIndex, manifest{SchemaVersion: 2, MediaType: typeIndex, Manifests: i.platforms, Annotations: i.labels()})
	if err != nil {
		return err
	}
	all.Annotations = map[string]string{"org.opencontainers.image.ref.name": i.source.version}
	b, err := json.Marshal(manifest{SchemaVersion: 2, MediaType: typeIndex, Manifests: []descriptor{all}})
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(i.folder, "index.json"), b, 0o644); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(i.folder, "oci-layout"), []byte(`{"imageLayoutVersion":"1.0.0"}`), 0o644)
}

func (i *image) document(mediaType string, v any) (descriptor, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return descriptor{}, err
	}
	return i.blob(mediaType, b)
}

func (i *image) blob(mediaType string, b []byte) (descriptor, error) {
	d := descriptor{MediaType: mediaType, Digest: digest(b), Size: len(b)}
	path := filepath.Join(i.folder, "blobs", strings.Replace(d.Digest, ":", "/", 1))
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return d, err
	}
	return d, os.WriteFile(path, b, 0o644)
}

func digest(b []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(b)) }
