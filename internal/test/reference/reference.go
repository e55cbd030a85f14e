// Package reference lets tests keep the generated pages in docs/reference equal to the code. Each such page is
// written by hand down to a marker, and by a test below it. "make reference" runs these tests so that they write.
package reference

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

const marker = "<!-- \"make reference\" writes the rest of this page from the code. -->\n\n"

// Check fails the test unless the page in file ends with generated. If UPDATE_REFERENCE is set, it rewrites the page.
func Check(t *testing.T, file, generated string) {
	t.Helper()
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	head, stored, ok := strings.Cut(strings.ReplaceAll(string(page), "\r\n", "\n"), marker)
	generated = strings.TrimRight(generated, "\n") + "\n"
	switch {
	case !ok:
		t.Errorf("%s lacks %q", file, marker)
	case stored == generated:
	case os.Getenv("UPDATE_REFERENCE") == "":
		t.Errorf(`%s differs from the code: run "make reference"`, file)
	default:
		if err := os.WriteFile(file, []byte(head+marker+generated), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// Header returns the first two lines of a table.
func Header(titles ...string) string {
	return Row(titles...) + strings.Repeat("| --- ", len(titles)) + "|\n"
}

// Row returns a line of a table. The cells are Markdown.
func Row(cells ...string) string {
	line := "|"
	for _, cell := range cells {
		line += " " + strings.NewReplacer("|", `\|`, "\n", " ").Replace(cell) + " |"
	}
	return line + "\n"
}

// Code returns the words as a list of code spans, without the empty ones.
func Code(words ...string) string {
	var spans []string
	for _, word := range words {
		if word != "" {
			spans = append(spans, "`"+word+"`")
		}
	}
	return strings.Join(spans, ", ")
}

// markup matches what Markdown would interpret in prose. An underscore within a word is harmless.
var markup = regexp.MustCompile("[\\\\`*<\\[#$~]|\\b_|_\\b")

// Text returns Markdown that displays the plain text s.
func Text(s string) string { return markup.ReplaceAllString(s, `\$0`) }
