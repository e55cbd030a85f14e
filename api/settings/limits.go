package settings

import (
	"bytes"
	"fmt"
	"regexp"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MaxSourceSize limits the text of a document, in bytes. It equals the limit on all settings of a mesh, so that an
// exported document can be applied.
const MaxSourceSize = 16 << 20

// MaxDocumentSize limits the access policy as it is stored, in bytes.
const MaxDocumentSize = 192 << 10

// maxSeparators bounds the parser's memory, because each value takes some 200 bytes, however short it is.
const maxSeparators = 1_000_000

// The store's limits on one setting and on one commit, in bytes. Package metadata enforces them.
const (
	maxValueSize  = 256 << 10
	maxCommitSize = 4 << 20
)

// checkSourceSize refuses a document that is too large to parse.
func checkSourceSize(text []byte) error {
	var problem string
	switch {
	case len(text) > MaxSourceSize:
		problem = fmt.Sprintf("larger than %d MiB", MaxSourceSize>>20)
	case countSeparators(text) > maxSeparators:
		problem = fmt.Sprintf("more than %d lines and values", maxSeparators)
	default:
		return nil
	}
	if section := findLargestSection(text); section != "" {
		problem += ", and its largest section is " + section
	}
	return fmt.Errorf("%s; leave out the sections that do not change", problem)
}

// countSeparators counts the places at which a value of YAML can begin.
func countSeparators(text []byte) (count int) {
	for _, separator := range []string{"\n", ",", "[", "{", "- ", "? "} {
		count += bytes.Count(text, []byte(separator))
	}
	return count
}

var sectionStart = regexp.MustCompile(`^([A-Za-z_-]{1,40}):\s`)

// findLargestSection returns the top-level field with the most text, or "" if the document is not in block style.
func findLargestSection(text []byte) (largest string) {
	var current string
	var size, largestSize int
	for line := range bytes.Lines(text) {
		if match := sectionStart.FindSubmatch(line); match != nil {
			current = string(match[1])
			size = 0
		}
		size += len(line)
		if size > largestSize {
			largest = current
			largestSize = size
		}
	}
	return largest
}

// checkCommitSize refuses a plan that the store would refuse, so that a dry run fails too, and says what to do.
func (p *Plan) checkCommitSize() error {
	size := 0
	for _, c := range p.sortedChanges() {
		if len(c.Value) > maxValueSize {
			return oci.ErrDenied.Because("the setting %s is larger than %d KiB: shorten it", c.Key, maxValueSize>>10)
		}
		size += len(c.Key) + len(c.Value)
	}
	if size > maxCommitSize {
		return oci.ErrDenied.Because("the new and changed entries are larger than %d MiB together: make the changes in several steps", maxCommitSize>>20)
	}
	return nil
}
