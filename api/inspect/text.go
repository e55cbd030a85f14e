package inspect

import (
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const (
	maxNameSize  = 256      // bytes of a key, a media type or a file name
	maxTextSize  = 4 << 10  // bytes of a label, an annotation or a command
	maxTotalText = 64 << 10 // bytes of all texts of a config or a manifest, beyond which each gets maxNameSize
	maxListItems = 100      // labels, annotations, arguments, variables or ports
)

// Escape replaces each character that a terminal would interpret or that could reorder text, such as
// ESC or a bidirectional override, by its Go escape sequence. It leaves the characters in keep.
func Escape(text, keep string) string {
	var b strings.Builder
	for _, r := range text { // invalid UTF-8 becomes U+FFFD
		if unicode.IsGraphic(r) || strings.ContainsRune(keep, r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		}
	}
	return b.String()
}

// textLimiter shortens the texts of one config or manifest, so that their total is bounded.
type textLimiter struct {
	used        int
	isTruncated bool // a text or a list was shortened
}

func (l *textLimiter) limit(text string, n int) string {
	if l.used > maxTotalText {
		n = maxNameSize
	}
	l.used += min(len(text), n)
	l.isTruncated = l.isTruncated || len(text) > n
	return admin.Truncate(text, n)
}

func (l *textLimiter) limitList(all []string) (kept []string) {
	l.isTruncated = l.isTruncated || len(all) > maxListItems
	for _, text := range all[:min(len(all), maxListItems)] {
		kept = append(kept, l.limit(text, maxTextSize))
	}
	return kept
}

func (l *textLimiter) limitMap(all map[string]string) map[string]string {
	if len(all) == 0 {
		return nil
	}
	l.isTruncated = l.isTruncated || len(all) > maxListItems
	kept := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(all))[:min(len(all), maxListItems)] {
		kept[l.limit(key, maxNameSize)] = l.limit(all[key], maxTextSize)
	}
	return kept
}

// FormatArguments joins the arguments of a command, and quotes those that are empty or have spaces or
// quotes.
func FormatArguments(args []string) string {
	quoted := slices.Clone(args)
	for i, arg := range args {
		if arg == "" || strings.ContainsAny(arg, " \t\n\"'") {
			quoted[i] = strconv.Quote(arg)
		}
	}
	return strings.Join(quoted, " ")
}
