package oci

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// MaxManifest is the maximum size of a manifest in bytes. The specification asks registries to
// support at least this size, and go-containerregistry and containerd accept no more.
const MaxManifest = 4 << 20

// These are the supported manifest media types.
const (
	TypeImage       = v1.MediaTypeImageManifest
	TypeIndex       = v1.MediaTypeImageIndex
	TypeDockerImage = "application/vnd.docker.distribution.manifest.v2+json"
	TypeDockerList  = "application/vnd.docker.distribution.manifest.list.v2+json"
)

// IsIndexType reports whether mediaType is that of an index, in the format of OCI or Docker.
func IsIndexType(mediaType string) bool { return mediaType == TypeIndex || mediaType == TypeDockerList }

// IsImageConfigType reports whether mediaType is that of a container image's config, in the format of OCI or Docker.
func IsImageConfigType(mediaType string) bool {
	return mediaType == v1.MediaTypeImageConfig || mediaType == "application/vnd.docker.container.image.v1+json"
}

// These media type prefixes mark layers that a registry must not require; see image-spec 1.0,
// "Non-Distributable Layers". The second is Docker's older equivalent.
const (
	nonDistributablePrefix = "application/vnd.oci.image.layer.nondistributable."
	dockerForeignPrefix    = "application/vnd.docker.image.rootfs.foreign."
)

// Descriptor is the content descriptor of the image specification.
type Descriptor = v1.Descriptor

// Manifest is a parsed manifest: the content that it refers to, and the fields that the referrers
// API reports. Its descriptors contain only media type, digest and size.
type Manifest struct {
	MediaType string
	Digest    digest.Digest
	Size      int64

	Blobs    []Descriptor // config and layers that must be in the repository
	Optional []Descriptor // non-distributable layers that are not in Blobs; the repository may lack them
	Children []Descriptor // entries of an index, which are blobs in a build cache; the repository may lack them
	Subject  *Descriptor  // the manifest that this one is attached to; the repository may lack it

	// ArtifactType and Annotations are the values for the referrers API. An image without an
	// artifact type uses its config's media type, whereas an index leaves it empty.
	ArtifactType string
	Annotations  map[string]string
}

// manifestJSON has the fields of all four supported manifest types, and one field that identifies
// Docker schema 1.
type manifestJSON struct {
	SchemaVersion int               `json:"schemaVersion"`
	MediaType     string            `json:"mediaType"`
	ArtifactType  string            `json:"artifactType"`
	Config        *Descriptor       `json:"config"`
	Layers        descriptorList    `json:"layers"`
	Manifests     descriptorList    `json:"manifests"`
	Subject       *Descriptor       `json:"subject"`
	Annotations   map[string]string `json:"annotations"`
	FSLayers      json.RawMessage   `json:"fsLayers"` // present only in schema 1
}

// descriptorList decodes one element at a time and fails at the first invalid one. Otherwise a body
// of a few MiB could allocate a million empty descriptors. The list is nil if the field is absent or
// null.
type descriptorList []Descriptor

// UnmarshalJSON implements json.Unmarshaler.
func (ds *descriptorList) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	dec := json.NewDecoder(bytes.NewReader(b))
	if open, err := dec.Token(); err != nil || open != json.Delim('[') {
		return errors.New("expected a list of descriptors")
	}
	*ds = descriptorList{}
	for dec.More() {
		// Decode only the fields that a registry uses. A full Descriptor is several times larger.
		var d struct {
			MediaType string        `json:"mediaType"`
			Digest    digest.Digest `json:"digest"`
			Size      int64         `json:"size"`
		}
		if err := dec.Decode(&d); err != nil {
			return err
		}
		if d.Digest == "" {
			return errors.New("a descriptor without a digest")
		}
		*ds = append(*ds, Descriptor{MediaType: d.MediaType, Digest: d.Digest, Size: d.Size})
	}
	return nil
}

// ParseManifest parses and validates a manifest. The caller has computed its digest d. mediaType is
// the value of the Content-Type header, or "" to use the type in the body. Every failure is
// ErrManifestInvalid.
//
// Two readers must not be able to interpret one body differently (CVE-2021-41190). Therefore the
// media types of header and body must agree, an image must not list manifests, an index must not
// list layers, and no key may occur twice.
func ParseManifest(mediaType string, d digest.Digest, body []byte) (Manifest, error) {
	if !utf8.Valid(body) { // encoding/json replaces invalid UTF-8, and other parsers treat it differently
		return Manifest{}, ErrManifestInvalid.Because("the manifest is not UTF-8")
	}
	var doc manifestJSON
	if err := json.Unmarshal(body, &doc); err != nil {
		return Manifest{}, ErrManifestInvalid.Because("invalid manifest: %v", err)
	}
	if err := checkDuplicateKeys(body); err != nil {
		return Manifest{}, err
	}
	mediaType, err := resolveMediaType(mediaType, &doc)
	if err != nil {
		return Manifest{}, err
	}
	m := Manifest{
		MediaType:    mediaType,
		Digest:       d,
		Size:         int64(len(body)),
		ArtifactType: doc.ArtifactType,
		Annotations:  doc.Annotations,
	}
	switch mediaType {
	case TypeImage, TypeDockerImage:
		err = m.parseImageFields(&doc)
	default:
		err = m.parseIndexFields(&doc)
	}
	if err == nil && doc.Subject != nil {
		var s Descriptor
		s, err = checkAndTrimDescriptor("subject", *doc.Subject)
		m.Subject = &s
	}
	if err != nil {
		return Manifest{}, err
	}
	return m, nil
}

// resolveMediaType returns the manifest's media type. The header and the body may each omit it, but
// if both give one they must agree. The type must be supported.
func resolveMediaType(header string, doc *manifestJSON) (string, error) {
	header, _, _ = strings.Cut(header, ";")
	header = strings.ToLower(strings.TrimSpace(header))
	mediaType := header
	switch {
	case header == "" && doc.MediaType != "":
		mediaType = doc.MediaType
	case header == "" && doc.Manifests != nil:
		mediaType = TypeIndex
	case header == "":
		mediaType = TypeImage
	case doc.MediaType != "" && doc.MediaType != header:
		return "", ErrManifestInvalid.Because("the Content-Type %.100q differs from the mediaType %.100q of the manifest", header, doc.MediaType)
	}
	if doc.SchemaVersion == 1 || doc.FSLayers != nil || strings.HasPrefix(mediaType, "application/vnd.docker.distribution.manifest.v1+") {
		return "", ErrManifestInvalid.Because("Docker schema 1 is not supported; push the image with a client newer than 2017")
	}
	switch mediaType {
	case TypeImage, TypeIndex, TypeDockerImage, TypeDockerList:
	default:
		return "", ErrManifestInvalid.Because("the media type %.100q is not supported; use %s, %s, %s or %s",
			mediaType, TypeImage, TypeIndex, TypeDockerImage, TypeDockerList)
	}
	if doc.SchemaVersion != 2 {
		return "", ErrManifestInvalid.Because("the schemaVersion of a manifest must be 2")
	}
	return mediaType, nil
}

// parseImageFields validates the config and layers of an image manifest, and adds each distinct blob
// to m.
func (m *Manifest) parseImageFields(doc *manifestJSON) error {
	if doc.Manifests != nil {
		return ErrManifestInvalid.Because("an image must not list manifests")
	}
	if doc.Config == nil {
		return ErrManifestInvalid.Because("an image must have a config")
	}
	if m.ArtifactType == "" {
		m.ArtifactType = doc.Config.MediaType
	}
	seen := make(map[digest.Digest]bool, len(doc.Layers)+1)
	add := func(to *[]Descriptor, field string, d Descriptor) error {
		d, err := checkAndTrimDescriptor(field, d)
		if err == nil && !seen[d.Digest] {
			seen[d.Digest] = true
			*to = append(*to, d)
		}
		return err
	}
	if err := add(&m.Blobs, "config", *doc.Config); err != nil {
		return err
	}
	var optional []Descriptor
	for _, l := range doc.Layers {
		if strings.HasPrefix(l.MediaType, nonDistributablePrefix) || strings.HasPrefix(l.MediaType, dockerForeignPrefix) {
			optional = append(optional, l)
		} else if err := add(&m.Blobs, "layer", l); err != nil {
			return err
		}
	}
	for _, l := range optional { // added last, so a layer that is listed both ways is required
		if err := add(&m.Optional, "layer", l); err != nil {
			return err
		}
	}
	return nil
}

// parseIndexFields validates the entries of an index, and adds each distinct one to m.Children.
func (m *Manifest) parseIndexFields(doc *manifestJSON) error {
	if doc.Config != nil || doc.Layers != nil {
		return ErrManifestInvalid.Because("an index must not have a config or layers")
	}
	seen := make(map[digest.Digest]bool, len(doc.Manifests))
	for _, c := range doc.Manifests {
		c, err := checkAndTrimDescriptor("manifest", c)
		if err != nil {
			return err
		}
		if !seen[c.Digest] {
			seen[c.Digest] = true
			m.Children = append(m.Children, c)
		}
	}
	return nil
}

// checkAndTrimDescriptor validates d, and returns a copy with only media type, digest and size.
func checkAndTrimDescriptor(field string, d Descriptor) (Descriptor, error) {
	if _, err := ParseDigest(d.Digest.String()); err != nil {
		return Descriptor{}, ErrManifestInvalid.Because("invalid manifest: %s: %v", field, err)
	}
	if d.Size < 0 {
		return Descriptor{}, ErrManifestInvalid.Because("invalid manifest: %s %s has a negative size", field, d.Digest)
	}
	return Descriptor{MediaType: d.MediaType, Digest: d.Digest, Size: d.Size}, nil
}

// checkDuplicateKeys rejects a JSON object with a repeated key, because some parsers use the first
// value and others the last. At the top level it ignores case, as Go's parser and therefore most
// clients do. The body must already have passed encoding/json.
//
// It scans the bytes, because json.Decoder.Token takes as long as all the rest of ParseManifest.
// In valid JSON, a colon outside of a string always follows a key.
func checkDuplicateKeys(body []byte) error {
	var seen []map[string]bool // keys of each open object, outermost first
	var lastString []byte      // with its quotes
	for i := 0; i < len(body); i++ {
		switch body[i] {
		case '{':
			seen = append(seen, map[string]bool{})
		case '}':
			seen = seen[:len(seen)-1]
		case '"':
			start := i
			for i++; body[i] != '"'; i++ {
				if body[i] == '\\' {
					i++
				}
			}
			lastString = body[start : i+1]
		case ':':
			key := unquoteJSON(lastString)
			keys := seen[len(seen)-1]
			if len(seen) == 1 {
				key = foldCase(key)
			}
			if keys[key] {
				return ErrManifestInvalid.Because("invalid manifest: the key %.100q appears twice", key)
			}
			keys[key] = true
		}
	}
	return nil
}

// unquoteJSON returns the value of a valid JSON string.
func unquoteJSON(quoted []byte) string {
	if !bytes.ContainsRune(quoted, '\\') {
		return string(quoted[1 : len(quoted)-1])
	}
	var value string
	_ = json.Unmarshal(quoted, &value) // cannot fail for a valid string
	return value
}

// foldCase returns the same string for all keys that encoding/json treats as the same field.
func foldCase(s string) string {
	return strings.Map(func(r rune) rune {
		for {
			next := unicode.SimpleFold(r)
			if next <= r {
				return next // SimpleFold has wrapped around to the smallest equivalent rune
			}
			r = next
		}
	}, s)
}
