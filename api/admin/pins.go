package admin

import (
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Pin is a rule that a zone always holds the matching images.
type Pin struct {
	Zone string `json:"zone" yaml:"zone"`
	// Repo is a repository pattern, with the syntax of the access policy; see oci.Pattern.
	Repo string `json:"repo" yaml:"repo,omitempty"`
	// Tag is a tag pattern. It limits the pin to the images that currently have a matching
	// tag. If Tag is empty, the pin covers all images, including untagged ones. A digest in place of
	// the pattern pins that image of one repository.
	Tag string `json:"tag,omitempty" yaml:"tag,omitempty"`
	// Platform lists, separated by commas, the platforms that the pin fetches from an upstream, such as
	// linux/arm64. If it is empty, the pin fetches all.
	Platform string `json:"platform,omitempty" yaml:"platform,omitempty"`
	// Copies is how many nodes of the zone hold each blob; 0 means 1.
	Copies int `json:"copies,omitempty" yaml:"copies,omitempty"`
	// List identifies the images in Names, which replace Repo and Tag. A PinStatus is
	// about one of the images, and has List with that image's Repo and Tag.
	List  string   `json:"list,omitempty" yaml:"list,omitempty"`
	Names NameList `json:"names,omitempty" yaml:"names,omitempty"`
}

// Limits on the fields of a Pin.
const (
	maxPinCopies    = 9
	maxPinPlatforms = 20
)

// Platforms parses Platform. It returns oci.ErrUnsupported for an invalid list.
func (p Pin) Platforms() (platforms []v1.Platform, err error) {
	if p.Platform == "" {
		return nil, nil
	}
	for text := range strings.SplitSeq(p.Platform, ",") {
		platform, ok := oci.ParsePlatform(text)
		if !ok {
			return nil, oci.ErrUnsupported.Because("%.80q is not a platform, such as linux/arm64 or linux/arm/v7", text)
		}
		platforms = append(platforms, platform)
		if len(platforms) > maxPinPlatforms {
			return nil, oci.ErrUnsupported.Because("a pin has at most %d platforms", maxPinPlatforms)
		}
	}
	return platforms, nil
}

// String formats the fields that identify the pin as ZONE REPO[:TAG], ZONE REPO@DIGEST or ZONE list NAME.
func (p Pin) String() string {
	if p.Repo == "" && p.List != "" {
		return p.Zone + " list " + p.List
	}
	return p.Zone + " " + joinReference(p.Repo, p.Tag)
}

// ListImages returns the images of a valid pin by digest or with a list, and nil for a pin with patterns.
func (p Pin) ListImages() []ImageName {
	if strings.Contains(p.Tag, ":") {
		return []ImageName{{Repo: p.Repo, Digest: digest.Digest(p.Tag)}}
	}
	names, _ := p.Names.Parse()
	return names
}

// Check validates the pin's patterns, platforms and copies. It returns oci.ErrUnsupported for an invalid one.
func (p Pin) Check() error {
	if p.Copies < 0 || p.Copies > maxPinCopies {
		return oci.ErrUnsupported.Because("invalid number of copies %d: a pin has 1 to %d", p.Copies, maxPinCopies)
	}
	if _, err := p.Platforms(); err != nil {
		return err
	}
	if p.List != "" || p.Names != "" {
		return p.checkList()
	}
	if p.Repo == "" {
		return oci.ErrUnsupported.Because("a pin needs a repository pattern in repo, or a list with names")
	}
	if strings.Contains(p.Tag, ":") {
		if _, err := oci.ParseDigest(p.Tag); err != nil || oci.CheckName(p.Repo) != nil {
			return oci.ErrUnsupported.Because("invalid tag pattern or digest %.80q: a pin by digest needs the whole digest, and one repository", p.Tag)
		}
		return nil
	}
	if _, err := oci.ParsePattern(p.Repo); err != nil {
		return oci.ErrUnsupported.Because("invalid repository pattern %.80q: %v", p.Repo, err)
	}
	if p.Tag == "" {
		return nil
	}
	if err := oci.CheckTagPattern(p.Tag); err != nil {
		return oci.ErrUnsupported.Because("invalid tag pattern %.80q: %v", p.Tag, err)
	}
	return nil
}

// PinList is the response of GET /flotilla/v1/pins.
type PinList struct {
	Pins []Pin `json:"pins"`
}

// PinChange is the response to adding or removing a pin.
type PinChange struct {
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}

// PinsStatus is the response of GET /flotilla/v1/pins/status.
type PinsStatus struct {
	At     time.Time   `json:"at"` // when the check started
	Pins   []PinStatus `json:"pins"`
	Silent []string    `json:"silent,omitempty"` // names of members that did not respond
	// Failures lists the nodes that failed to copy missing blobs, sorted by pin and node.
	Failures []PinFailure `json:"failures,omitempty"`
	// Degraded reports that the mesh was unreachable, so pins and images were read from
	// local metadata that may be stale.
	Degraded bool `json:"degraded,omitempty"`
	// Unheld has the first 100 of the UnheldCount mirrored images that are pinned for sites, and of which this mesh lacks a part.
	Unheld      []UnheldImage `json:"unheld,omitempty"`
	UnheldCount int           `json:"unheldCount,omitempty"`
}

// UnheldImage is an image that a centre could not give to a site, a bundle or a backup without its upstream.
type UnheldImage struct {
	Repository   string        `json:"repository"`
	Digest       digest.Digest `json:"digest"`
	Tags         []string      `json:"tags,omitempty"`
	MissingBytes int64         `json:"missingBytes"`
	Why          string        `json:"why"`
}

// String names the image and what it lacks.
func (i UnheldImage) String() string {
	reference := "@" + i.Digest.String()
	if len(i.Tags) > 0 {
		reference = ":" + i.Tags[0]
	}
	return i.Repository + reference + " is incomplete at the centre: " + i.Why
}

// PinStatus reports how much of a pin's images its zone holds.
type PinStatus struct {
	Pin
	Holds bool   `json:"holds"`         // the zone can serve all images of the pin, with their attachments, without its link
	Why   string `json:"why,omitempty"` // why the pin is incomplete, or why its state is unknown
	// Warning says why a complete pin may lack images that its upstream got since the last successful check.
	Warning string `json:"warning,omitempty"`

	Images int64 `json:"images"` // images that the pin covers, not counting their platforms and attachments
	Blobs  int64 `json:"blobs"`
	Bytes  int64 `json:"bytes"`

	MissingBlobs int64 `json:"missingBlobs"`
	MissingBytes int64 `json:"missingBytes"` // excludes the received part of a blob that is still arriving
	// TimeToGo estimates the time until the zone holds the missing bytes of all its pins, at
	// the current transfer rate. Before any bytes arrive, it uses the copy rate of the nodes
	// that lack them and the zone's rate limit. It is zero if unknown.
	TimeToGo time.Duration `json:"timeToGo"`
}

// PinFailure is the error from a node's latest attempt to copy the blobs of a pin.
type PinFailure struct {
	Pin
	Node string    `json:"node"`
	Why  string    `json:"why"`
	At   time.Time `json:"at"`
}
