package admin

import (
	"regexp"
	"strconv"
	"strings"
	"unicode"
)

var plainShellWord = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// QuoteForShell returns text as one word of a POSIX shell.
func QuoteForShell(text string) string {
	if plainShellWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}

// QuoteIfUnprintable quotes text if it has characters that a terminal would interpret.
func QuoteIfUnprintable(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(text)
	}
	return text
}
