package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// ImageDetails is the response of GET /flotilla/v1/inspect. Its texts come from the image's
// builder, and may contain control characters.
type ImageDetails struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag,omitempty"` // empty if the image was requested by digest
	Digest     digest.Digest `json:"digest"`
	MediaType  string        `json:"mediaType"`
	// Kind is one of the Kind constants, or empty if the manifest could not be read.
	Kind         string `json:"kind,omitempty"`
	ArtifactType string `json:"artifactType,omitempty"` // as the manifest or its config declares it; empty for an image
	Size         int64  `json:"size"`                   // see TagInfo.Size
	PullCommand  string `json:"pullCommand,omitempty"`  // for the usual client of this kind, with the host of the request
	// Signed reports that a signature is attached to Digest itself. Anyone who may push can attach one.
	Signed      bool              `json:"signed"`
	AttachedTo  digest.Digest     `json:"attachedTo,omitempty"` // the image that this manifest is an attachment of
	Annotations map[string]string `json:"annotations,omitempty"`
	Platforms   []PlatformImage   `json:"platforms,omitempty"` // the entries of an index, without attestations

	// Selected is the manifest that Created, Config, Layers and Files describe: Digest itself, or one of
	// Platforms. It is empty if the mesh has no entry of the index.
	Selected digest.Digest `json:"selected,omitempty"`
	Created  time.Time     `json:"created,omitzero"` // the build date that the config or an annotation states
	Config   *ImageConfig  `json:"config,omitempty"` // only for an image
	Layers   []ImageLayer  `json:"layers,omitempty"` // only for an image; oldest first
	Files    []ImageFile   `json:"files,omitempty"`  // the layers of any other kind

	Attachments []Attachment `json:"attachments"`
	// Verified has the statements of the mesh's signers about Digest itself, or nil if there are none.
	Verified *Verification `json:"verified,omitempty"`
	// SignerUnknown reports that the image is Signed, but by none of the mesh's signers, although it has some.
	SignerUnknown bool `json:"signerUnknown,omitempty"`
	// ContentHidden is set for an auditor who may not pull. Annotations, Config, Layers, Files and Attachments are then empty.
	ContentHidden bool `json:"contentHidden,omitempty"`
	// Blocked is the refusal that pulls of the image, or of one of its platforms, get.
	Blocked string `json:"blocked,omitempty"`
	// Mirrored reports that an upstream serves the repository, and may have more attachments.
	Mirrored bool `json:"mirrored,omitempty"`
	// Retention says why the image stays, or when it goes. It needs the right to list the repository.
	Retention *ImageRetention `json:"retention,omitempty"`
	// Findings is set for an image if the mesh scans. Its platforms list at most 20,000 findings together.
	Findings *ImageFindings `json:"findings,omitempty"`
	// Warnings say what the description lacks and why, such as a config that did not arrive in time.
	Warnings []string `json:"warnings,omitempty"`
}

// SelectedPlatform returns the platform of Selected with its OS version, or "" if that is not known.
func (d ImageDetails) SelectedPlatform() string {
	for _, p := range d.Platforms {
		if p.Digest == d.Selected && p.Platform != "" {
			return p.Name()
		}
	}
	if c := d.Config; c != nil && c.Platform != "" {
		return PlatformImage{Platform: c.Platform, OSVersion: c.OSVersion}.Name()
	}
	return ""
}

// The kinds of artifacts. The last four are kinds of attachments; KindOther may be one too.
const (
	KindImage       = "image"
	KindHelmChart   = "helm-chart"
	KindBuildCache  = "build-cache"
	KindModel       = "model"
	KindOther       = "other"
	KindSignature   = "signature"
	KindSBOM        = "sbom"
	KindProvenance  = "provenance"
	KindAttestation = "attestation"
)

// PlatformImage is one entry of an index.
type PlatformImage struct {
	Platform  string        `json:"platform,omitempty"` // os/architecture/variant
	OSVersion string        `json:"osVersion,omitempty"`
	Digest    digest.Digest `json:"digest"`
	Size      int64         `json:"size"`              // manifest, config and layers; zero if Missing
	Missing   bool          `json:"missing,omitempty"` // the mesh lacks the manifest, or could not read it
}

// Name returns the platform with its OS version, such as windows/amd64:10.0.20348.2700.
func (p PlatformImage) Name() string {
	if p.OSVersion == "" {
		return p.Platform
	}
	return p.Platform + ":" + p.OSVersion
}

// ImageConfig has the runtime settings from the config of an image.
type ImageConfig struct {
	Platform   string            `json:"platform,omitempty"`
	OSVersion  string            `json:"osVersion,omitempty"`
	Entrypoint []string          `json:"entrypoint,omitempty"`
	Command    []string          `json:"command,omitempty"`
	User       string            `json:"user,omitempty"`
	WorkingDir string            `json:"workingDir,omitempty"`
	Ports      []string          `json:"ports,omitempty"`
	Env        []string          `json:"env,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
}

// ImageLayer is one step of a build. A step such as ENV has no digest, and a layer that the config
// does not explain has no command.
type ImageLayer struct {
	Digest  digest.Digest `json:"digest,omitempty"`
	Size    int64         `json:"size"`
	Command string        `json:"command,omitempty"`
}

// ImageFile is a blob of an attachment or of another artifact. GET /flotilla/v1/inspect/file serves it.
type ImageFile struct {
	Digest        digest.Digest `json:"digest"`
	Size          int64         `json:"size"`
	MediaType     string        `json:"mediaType"`
	Name          string        `json:"name,omitempty"`          // the file name that its annotation states
	Kind          string        `json:"kind,omitempty"`          // only in an attachment, whose files may differ in kind
	PredicateType string        `json:"predicateType,omitempty"` // only for an in-toto attestation
}

// Attachment is a signature, an SBOM or another manifest that belongs to an image.
type Attachment struct {
	Kind         string        `json:"kind"`
	Form         string        `json:"form"` // FormReferrer, FormTag or FormIndex
	Digest       digest.Digest `json:"digest"`
	Subject      digest.Digest `json:"subject"`       // the image, one of its platforms, or another attachment
	Tag          string        `json:"tag,omitempty"` // only for FormTag
	ArtifactType string        `json:"artifactType,omitempty"`
	Size         int64         `json:"size"` // the manifest and its blobs
	Files        []ImageFile   `json:"files,omitempty"`
}

// The values of Attachment.Form.
const (
	FormReferrer = "referrer" // its manifest names the image as its subject
	FormTag      = "tag"      // its tag is named after the image's digest, as cosign's are
	FormIndex    = "index"    // the image's index lists it, as BuildKit's attestations
)
