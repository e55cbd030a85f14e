package cli

import (
	"fmt"
	"strings"
	"time"
)

// FormatTimestamp formats t as in RFC 3339, or returns "-" for the zero time.
func FormatTimestamp(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Format(time.RFC3339)
}

// PrefixAll returns the texts, each with prefix before it.
func PrefixAll(prefix string, texts []string) (prefixed []string) {
	for _, text := range texts {
		prefixed = append(prefixed, prefix+text)
	}
	return prefixed
}

// FormatLocalTime formats t for a table, or returns "-" for the zero time.
func FormatLocalTime(t time.Time) string {
	if t.IsZero() {
		return "-"
	}
	return t.Local().Format("2006-01-02 15:04")
}

// maxPreviewedNames limits the tags or digests in one line of a preview.
const maxPreviewedNames = 20

// ListFirstNames joins at most maxPreviewedNames names, and appends "and N more" if total is larger than the
// number shown.
func ListFirstNames(names []string, total int) string {
	names = names[:min(len(names), maxPreviewedNames)]
	if more := total - len(names); more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), more)
	}
	return strings.Join(names, ", ")
}

// FormatShortList joins the first few names with spaces, and counts the rest.
func FormatShortList(list []string) string {
	const most = 8
	switch {
	case len(list) == 0:
		return "-"
	case len(list) > most:
		return fmt.Sprintf("%s and %d more", strings.Join(list[:most], " "), len(list)-most)
	}
	return strings.Join(list, " ")
}
