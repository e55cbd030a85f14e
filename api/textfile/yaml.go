package textfile

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// YAML decodes a YAML or JSON file like Decode. It also cleans up invisible characters that cause
// syntax errors: trailing whitespace, and no-break spaces copied from web pages.
func YAML(b []byte) string {
	var out strings.Builder
	for line := range strings.Lines(strings.ReplaceAll(string(Decode(b)), "\u00a0", " ")) {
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
	if strings.HasSuffix(reason, "did not find expected alphabetic or numeric character") { // the name of an alias or anchor
		reason = strings.Replace(reason, "did not find expected alphabetic or numeric character", `put text that begins with * or & in quotes, as in ["*"]`, 1)
	}
	if !strings.HasPrefix(reason, "line ") && !strings.Contains(reason, "anchor") { // the parser omits the line number for the first line
		reason = "line 1: " + reason
	}
	return errors.New(reason)
}
