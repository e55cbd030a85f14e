package runtimeconfig

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelletier/go-toml/v2"
	"go.yaml.in/yaml/v3"
)

// A fragment is installed between these marker lines, which are comments in every supported format.
// Text outside them belongs to the user, and is preserved byte for byte.
const (
	beginMarker = "# flotilla: begin"
	endMarker   = "# flotilla: end"
)

const beginLine = beginMarker + " (flotilla mirror config CLIENT --remove takes this part back)"

// anyBeginLine matches beginLine in the wording of every version.
var anyBeginLine = regexp.MustCompile(beginMarker + `[^\r\n]*`)

// isInstalled reports whether a file has the wanted content. The remarks behind its markers do not count, so that an upgrade
// does not rewrite installed files.
func isInstalled(old, wanted []byte) bool {
	return bytes.Equal(anyBeginLine.ReplaceAll(old, []byte(beginMarker)), anyBeginLine.ReplaceAll(wanted, []byte(beginMarker)))
}

// parserFor returns the unmarshal function for a file's format, or nil for certificates.
func parserFor(file string) func([]byte, any) error {
	switch filepath.Ext(file) {
	case ".toml", ".conf":
		return toml.Unmarshal
	case ".yaml":
		return yaml.Unmarshal
	}
	return nil
}

// isJSON reports whether a file is podman's auth.json, the only one that cannot hold markers.
func isJSON(file string) bool { return filepath.Ext(file) == ".json" }

// addFragment inserts a fragment into the text of a file. It fails if the insertion would change or
// conflict with an existing setting. Its errors are phrases that follow the file's name.
func addFragment(old []byte, f Fragment) ([]byte, error) {
	if !utf8.Valid(old) || bytes.ContainsRune(old, 0) || bytes.HasPrefix(old, []byte("\uFEFF")) {
		return nil, errors.New("is not in UTF-8, or has a byte-order mark")
	}
	if isJSON(f.file) {
		return addLogins(old, f)
	}
	read := parserFor(f.file)
	if read == nil {
		return insertMarkedBlock(old, len(old), f.text), nil
	}
	var before, after map[string]any
	if err := read(old, &before); err != nil {
		return nil, fmt.Errorf("cannot be read: %w", err)
	}
	place := tomlInsertOffset(old)
	text := f.text
	if filepath.Ext(f.file) == ".yaml" {
		var err error
		if place, text, err = yamlInsertion(old, f); err != nil {
			return nil, err
		}
	}
	added := insertMarkedBlock(old, place, text)
	if err := read(added, &after); err != nil {
		return nil, fmt.Errorf("already has a conflicting setting: %w", err)
	}
	if !containsTree(after, before) {
		return nil, errors.New("cannot take the new settings without changing existing ones")
	}
	return added, nil
}

// containsTree reports whether every value in part is also in tree, under the same keys.
func containsTree(tree, part any) bool {
	tables, ok := part.(map[string]any)
	if !ok {
		return part == nil || reflect.DeepEqual(tree, part)
	}
	for key, value := range tables {
		if !containsTree(lookupTree(tree, key), value) {
			return false
		}
	}
	return true
}

var tableHeader = regexp.MustCompile(`(?m)^[ \t]*\[`)

// tomlInsertOffset returns the offset before the first table of a TOML file. Top-level keys are
// valid only there, and containerd tries hosts in the order of their tables.
func tomlInsertOffset(b []byte) int {
	if first := tableHeader.FindIndex(b); first != nil {
		return leadingCommentsOffset(b, first[0])
	}
	return len(b)
}

// leadingCommentsOffset takes the offset of a line, and returns the offset of the comment lines
// directly above it.
func leadingCommentsOffset(b []byte, line int) int {
	for line > 0 {
		above := bytes.LastIndexByte(b[:line-1], '\n') + 1
		if !bytes.HasPrefix(bytes.TrimSpace(b[above:line]), []byte("#")) {
			break
		}
		line = above
	}
	return line
}

// yamlInsertion returns the offset at which a fragment goes into a YAML file, and its text with the
// indentation and parent key that it needs there.
func yamlInsertion(b []byte, f Fragment) (place int, text string, err error) {
	whole := f.text
	if f.parentKey != "" {
		whole = f.parentKey + ":\n" + indentLines(f.text, 2)
	}
	var document yaml.Node
	if err := yaml.Unmarshal(b, &document); err != nil {
		return 0, "", err
	}
	if len(document.Content) == 0 {
		return len(b), whole, nil
	}
	root := document.Content[0]
	if root.Kind != yaml.MappingNode || root.Style&yaml.FlowStyle != 0 || len(root.Content) == 0 {
		return 0, "", errors.New("is not a YAML mapping with one key per line")
	}
	for i := 0; i < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		switch {
		case f.parentKey == "" || key.Value != f.parentKey:
		case value.Tag == "!!null":
			return lineOffset(b, key.Line+1), indentLines(f.text, key.Column+1), nil
		case value.Kind != yaml.MappingNode || value.Style&yaml.FlowStyle != 0 || value.Line == key.Line:
			return 0, "", fmt.Errorf("has %s on a single line: rewrite it with one key per line", f.parentKey)
		default:
			return lineOffset(b, key.Line+1), indentLines(f.text, value.Column-1), nil
		}
	}
	first := root.Content[0]
	return leadingCommentsOffset(b, lineOffset(b, first.Line)), indentLines(whole, first.Column-1), nil
}

// lineOffset returns the offset of a line. Lines are counted from 1.
func lineOffset(b []byte, line int) (at int) {
	for ; line > 1; line-- {
		end := bytes.IndexByte(b[at:], '\n')
		if end < 0 {
			return len(b)
		}
		at += end + 1
	}
	return at
}

func indentLines(text string, by int) string {
	indent := strings.Repeat(" ", by)
	return indent + strings.ReplaceAll(strings.TrimSuffix(text, "\n"), "\n", "\n"+indent) + "\n"
}

// insertMarkedBlock inserts text between the two markers at an offset, with the file's line endings.
func insertMarkedBlock(old []byte, place int, text string) []byte {
	end := "\n"
	if bytes.Contains(old, []byte("\r\n")) {
		end = "\r\n"
	}
	block := beginLine + "\n" + text + endMarker + "\n"
	block = strings.ReplaceAll(block, "\n", end)
	if place > 0 && old[place-1] != '\n' { // the file has no final newline; removeFragments restores that
		block = end + strings.TrimSuffix(block, end)
	}
	return slices.Concat(old[:place], []byte(block), old[place:])
}

// removeFragments removes all marked blocks, and so reverses addFragment.
func removeFragments(b []byte) (rest []byte, found bool, err error) {
	inside, end := false, "" // end is the line ending of the current block
	for line := range bytes.Lines(b) {
		text := bytes.TrimSpace(line)
		begins := bytes.HasPrefix(text, []byte(beginMarker))
		ends := bytes.HasPrefix(text, []byte(endMarker))
		switch {
		case begins && inside, ends && !inside:
			return nil, false, fmt.Errorf("has the marker %q without its matching begin or end marker", text)
		case begins:
			inside = true
			found = true
			end = "\n"
			if bytes.HasSuffix(line, []byte("\r\n")) {
				end = "\r\n"
			}
		case ends:
			inside = false
			if !bytes.HasSuffix(line, []byte("\n")) {
				rest = bytes.TrimSuffix(rest, []byte(end))
			}
		case !inside:
			rest = append(rest, line...)
		}
	}
	if inside {
		return nil, false, fmt.Errorf("has the marker %q without its matching begin or end marker", beginMarker)
	}
	return rest, found, nil
}

// lookupTree returns the value under a path of keys in nested maps, or nil.
func lookupTree(tree any, keys ...string) any {
	for _, key := range keys {
		table, _ := tree.(map[string]any)
		tree = table[key]
	}
	return tree
}
