package scanresult

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const (
	// Tag names the current result in its repository.
	Tag = "latest"
	// MediaType is the artifact type of a result's manifest, and the media type of its only layer.
	MediaType = "application/vnd.flotilla.scan-result.v1+gzip"
	// MaxSize is the limit for an encoded result, in bytes.
	MaxSize = 32 << 20
	// MaxAliases is the limit for one finding. An advisory for a kernel can name hundreds of CVEs.
	MaxAliases = 1000
	// Revision rises whenever a scan keeps more of a scanner's report. An image of a lower one may lack findings that
	// a search would match. Version 0.5.0 writes none, and drops it with the fields that it does not know.
	Revision = 1
	// DeletedMessage is the Error of an image that was deleted during a run.
	DeletedMessage = "the image was deleted"
)

const (
	maxPlainSize    = 96 << 20 // bytes after decompression
	maxLineSize     = 1 << 20
	maxFindings     = 500_000
	maxImages       = 50_000
	maxIndexes      = 8_000_000 // in all images together
	maxNames        = 1_000_000 // aliases, repositories and image indexes together
	maxRepositories = 1000      // of one image, and likewise its image indexes
	maxTextSize     = 256       // bytes
	maxTitleSize    = 120
	maxErrorSize    = 512
)

// Result holds the findings of all scanned images.
type Result struct {
	UpdatedAt time.Time // when a run last saved the result
	Findings  []Finding
	Images    map[digest.Digest]Image // by the digest of a platform's manifest, never of an index
}

// Finding is one vulnerability in one version of a package.
type Finding struct {
	ID        string
	Aliases   []string // other IDs of the vulnerability, such as the CVE of a GHSA
	Severity  string   // critical, high, medium, low or unknown
	Package   string
	Installed string
	Fixed     string // empty if no version has a fix
	Title     string

	Source        string // the package from which Package was built, if that has another name; advisories name it
	SourceVersion string // empty if it equals Installed
}

// Image has the last attempt to scan a manifest, and the last scan that succeeded.
type Image struct {
	Repositories []string        `json:"repositories"`
	Platform     string          `json:"platform,omitempty"`
	Indexes      []digest.Digest `json:"indexes,omitempty"` // image indexes that list the manifest; they may run after their deletion
	AttemptedAt  time.Time       `json:"attemptedAt"`
	Error        string          `json:"error,omitempty"` // why the last attempt failed

	// The remaining fields describe the last successful scan, and are zero if there was none.

	ScannedAt  time.Time `json:"scannedAt,omitzero"`
	Scanner    string    `json:"scanner,omitempty"` // name and version, such as "trivy 0.70.0"
	DatabaseAt time.Time `json:"databaseAt,omitzero"`
	OS         string    `json:"os,omitempty"`
	IsEmpty    bool      `json:"empty,omitempty"` // see Empty
	Gap        string    `json:"gap,omitempty"`   // an admin.ScanGap; only with IsEmpty, which older nodes understand
	Revision   int       `json:"revision,omitempty"`
	Findings   []uint32  `json:"-"` // ascending indexes into Result.Findings
}

// State says how far an image's findings can be relied on.
type State string

const (
	// Scanned means that the scanner compared the image's packages with its database.
	Scanned State = "scanned"
	// Empty means that the scanner saw no packages, or could not judge all of the image. In the second case,
	// the image can still have findings.
	Empty State = "empty"
	// Failed means that the last attempt failed. Any findings are those of ScannedAt.
	Failed State = "failed"
)

// State returns the outcome of the last attempt.
func (i Image) State() State {
	switch {
	case i.Error != "":
		return Failed
	case i.IsEmpty:
		return Empty
	}
	return Scanned
}

// IsRefused reports whether the last attempt failed because the image was blocked or deleted, which is no fault of the scanner.
func (i Image) IsRefused() bool {
	blocked, _ := oci.ParseBlockedMessage(i.Error)
	return blocked != "" || i.Error == DeletedMessage
}

func (f Finding) validate() error {
	if f.ID == "" || !isSeverity(f.Severity) {
		return errors.New("no ID, or an invalid severity")
	}
	if len(f.Aliases) > MaxAliases || slices.ContainsFunc(f.Aliases, isInvalidAlias) {
		return errors.New("invalid aliases")
	}
	return errors.Join(checkTexts(maxTextSize, f.ID, f.Package, f.Installed, f.Fixed, f.Source, f.SourceVersion), checkTexts(maxTitleSize, f.Title))
}

func (i Image) validate(d digest.Digest, tableSize int) error {
	if isInvalidDigest(d) || slices.ContainsFunc(i.Indexes, isInvalidDigest) {
		return errors.New("invalid digest")
	}
	if max(len(i.Repositories), len(i.Indexes)) > maxRepositories {
		return fmt.Errorf("more than %d repositories or image indexes", maxRepositories)
	}
	for _, repo := range i.Repositories {
		if oci.CheckName(repo) != nil {
			return fmt.Errorf("invalid repository %.80q", repo)
		}
	}
	if i.ScannedAt.IsZero() && (i.Error == "" || len(i.Findings) > 0) {
		return errors.New("the time of the scan is missing")
	}
	for n, index := range i.Findings {
		if int64(index) >= int64(tableSize) || (n > 0 && index <= i.Findings[n-1]) {
			return fmt.Errorf("index %d is out of range or out of order", index)
		}
	}
	return errors.Join(checkTexts(maxTextSize, i.Platform, i.Scanner, i.OS, i.Gap), checkTexts(maxErrorSize, i.Error))
}

func isInvalidDigest(d digest.Digest) bool {
	_, err := oci.ParseDigest(string(d))
	return err != nil
}

func isSeverity(text string) bool {
	return slices.Contains([]string{"critical", "high", "medium", "low", "unknown"}, text)
}

func isInvalidAlias(alias string) bool {
	return alias == "" || strings.Contains(alias, " ") || !isCleanText(alias, maxTextSize)
}

func checkTexts(limit int, texts ...string) error {
	for _, text := range texts {
		if !isCleanText(text, limit) {
			return fmt.Errorf("a text has control characters or more than %d bytes: %.40q", limit, text)
		}
	}
	return nil
}

func isCleanText(text string, limit int) bool {
	for _, r := range text {
		if (r < ' ' || r > '~') && !textfile.IsGraphic(r) {
			return false
		}
	}
	return len(text) <= limit && utf8.ValidString(text)
}

// cleanText shortens text to limit bytes, and puts spaces for the characters that a terminal would interpret.
func cleanText(text string, limit int) string {
	if isCleanText(text, limit) {
		return text
	}
	text = strings.Map(func(r rune) rune {
		if textfile.IsGraphic(r) {
			return r
		}
		return ' '
	}, text)
	if len(text) <= limit {
		return text
	}
	const ellipsis = "…"
	return strings.ToValidUTF8(text[:limit-len(ellipsis)], "") + ellipsis
}
