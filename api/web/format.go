package web

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// formatCount returns a number with its noun, such as "1 node" or "3 nodes".
func formatCount(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return strconv.Itoa(n) + " " + noun
}

// formatAge describes how long before now t was, such as "5 min ago".
func formatAge(t, now time.Time) string {
	switch d := now.Sub(t); {
	case d < time.Minute: // includes future times from a clock that is ahead
		return "just now"
	case d < time.Hour:
		return fmt.Sprintf("%d min ago", d/time.Minute)
	case d < 24*time.Hour:
		return fmt.Sprintf("%d h ago", d/time.Hour)
	case d < 30*24*time.Hour:
		return formatCount(int(d/(24*time.Hour)), "day") + " ago"
	}
	return "on " + t.UTC().Format("2 January 2006")
}

// FormatTime formats a point in time as the pages show it, such as "2030-01-31 14:05 UTC".
func FormatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 UTC") }

// formatDuration formats d in a single unit, such as "3 h". It returns "" unless d is positive.
func formatDuration(d time.Duration) string {
	switch {
	case d <= 0:
		return ""
	case d < time.Minute:
		return fmt.Sprintf("%d s", max(d/time.Second, 1))
	case d < time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return formatCount(int(d/(24*time.Hour)), "day")
}

// formatList joins texts as "a, b and c".
func formatList(texts []string) string {
	if len(texts) < 2 {
		return strings.Join(texts, "")
	}
	return strings.Join(texts[:len(texts)-1], ", ") + " and " + texts[len(texts)-1]
}

// formatShortHash returns admin.ShortDigest without the algorithm.
func formatShortHash(d string) string {
	_, hash, _ := strings.Cut(admin.ShortDigest(digest.Digest(d)), ":")
	return hash
}
