package textfile

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// YAML decodes a YAML or JSON file like Decode. It also cleans up invisible characters that cause
// syntax errors: trailing whitespace, and no-break spaces copied from web pages.
func YAML(b []byte) string {
	var out strings.Builder
	for line := range strings.Lines(strings.ReplaceAll(string(Normalize(b)), "\u00a0", " ")) {
		out.WriteString(strings.TrimRight(line, " \t\n"))
		out.WriteByte('\n')
	}
	return out.String()
}

// ExplainYAML converts a YAML parser's error for text into one with the line number and the likely
// cause.
func ExplainYAML(text string, err error) error {
	n := 0
	for line := range strings.Lines(text) {
		n++
		words := strings.TrimLeft(line, " \t")
		indent := line[:len(line)-len(words)]
		switch {
		case !utf8.ValidString(line):
			return fmt.Errorf("line %d is not UTF-8: save the file as UTF-8", n)
		case strings.ContainsFunc(line, func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) }):
			return fmt.Errorf("line %d has a control character: save the whole file as UTF-8 text", n)
		case strings.Contains(indent, "\t") && strings.Contains(err.Error(), fmt.Sprintf("line %d: found character", n)):
			return fmt.Errorf("line %d begins with a tab: YAML is indented with spaces", n)
		case strings.HasPrefix(words, "```"):
			return fmt.Errorf("line %d: remove the fence of the Markdown code block", n)
		case strings.HasPrefix(words, "// "), strings.HasPrefix(words, "/*"):
			return fmt.Errorf("line %d: comments begin with #, also in JSON", n)
		}
	}
	reason := strings.TrimPrefix(err.Error(), "yaml: ")
	if rest, ok := strings.CutPrefix(reason, "unknown anchor '"); ok {
		// The parser quotes the anchor's name, which may be a password that begins with *.
		name, _, _ := strings.Cut(rest, "'")
		before, _, _ := strings.Cut(text, "*"+name)
		return fmt.Errorf("line %d: unknown anchor; put text that begins with * in quotes", 1+strings.Count(before, "\n"))
	}
	if strings.HasSuffix(reason, "did not find expected key") || strings.HasSuffix(reason, "did not find expected '-' indicator") {
		// The parser names the line at which the enclosing block begins.
		if n := findMisalignedLine(text); n > 0 {
			return fmt.Errorf("line %d: the indentation matches no key or dash above it", n)
		}
	}
	if strings.HasSuffix(reason, "did not find expected alphabetic or numeric character") { // the name of an alias or anchor
		reason = strings.Replace(reason, "did not find expected alphabetic or numeric character", `put text that begins with * or & in quotes, as in ["*"]`, 1)
	}
	if !strings.HasPrefix(reason, "line ") && !strings.Contains(reason, "anchor") { // the parser omits the line number for the first line
		reason = "line 1: " + reason
	}
	return errors.New(reason)
}

// findMisalignedLine returns the number of the first line that is indented less than the previous line, but
// does not line up with any enclosing key or dash. It returns 0 if there is no such line.
func findMisalignedLine(text string) int {
	var open []int // columns of the enclosing keys and dashes, ascending
	n := 0
	for line := range strings.Lines(text) {
		n++
		words := strings.TrimLeft(line, " ")
		if strings.TrimSpace(words) == "" || words[0] == '#' {
			continue
		}
		column := len(line) - len(words)
		at, isOpen := slices.BinarySearch(open, column)
		if at < len(open) && !isOpen {
			return n
		}
		open = append(open[:at], column)
		for strings.HasPrefix(words, "- ") {
			words = strings.TrimLeft(words[1:], " ")
			open = append(open, len(line)-len(words))
		}
	}
	return 0
}
