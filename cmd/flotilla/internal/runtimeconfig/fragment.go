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

// Fragments stand between these lines, which are comments in every format here.
// What is outside them is others', and stays byte for byte.
const (
	beginMarker = "# flotilla: begin"
	endMarker   = "# flotilla: end"
)

// parserFor reads a format that a fragment is in; nil for certificates.
func parserFor(file string) func([]byte, any) error {
	switch filepath.Ext(file) {
	case ".toml", ".conf":
		return toml.Unmarshal
	case ".yaml":
		return yaml.Unmarshal
	}
	return nil
}

// addFragment puts a fragment into a file, where it changes nothing that the file
// says already. If there is no such place, it says why.
func addFragment(old []byte, f Fragment) ([]byte, error) {
	if !utf8.Valid(old) || bytes.ContainsRune(old, 0) || bytes.HasPrefix(old, []byte("\uFEFF")) {
		return nil, errors.New("is not in UTF-8, or has a byte-order mark")
	}
	read := parserFor(f.file)
	if read == nil {
		return insertMarkedBlock(old, len(old), f.text), nil
	}
	var before, after map[string]any
	if err := read(old, &before); err != nil {
		return nil, fmt.Errorf("cannot be read: %w", err)
	}
	place, text := tomlInsertOffset(old), f.text
	if filepath.Ext(f.file) == ".yaml" {
		var err error
		if place, text, err = yamlInsertion(old, f); err != nil {
			return nil, err
		}
	}
	added := insertMarkedBlock(old, place, text)
	if err := read(added, &after); err != nil {
		return nil, fmt.Errorf("says something else of the same already: %w", err)
	}
	if !containsTree(after, before) {
		return nil, errors.New("has no place for it that would leave the rest as it is")
	}
	return added, nil
}

// containsTree reports whether all that a tree says another one says too.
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

// tomlInsertOffset is where a TOML file takes keys of the top level, and tables that
// come before its own: containerd keeps their order.
func tomlInsertOffset(b []byte) int {
	if first := tableHeader.FindIndex(b); first != nil {
		return leadingCommentsOffset(b, first[0])
	}
	return len(b)
}

// leadingCommentsOffset moves from the beginning of a line to that of the comments right above it.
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

// yamlInsertion finds where a YAML file takes a fragment, and gives this the keys and
// the indentation that it has there.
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
		return 0, "", errors.New("has no keys on lines of their own")
	}
	for i := 0; i < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		switch {
		case f.parentKey == "" || key.Value != f.parentKey:
		case value.Tag == "!!null":
			return lineOffset(b, key.Line+1), indentLines(f.text, key.Column+1), nil
		case value.Kind != yaml.MappingNode || value.Style&yaml.FlowStyle != 0 || value.Line == key.Line:
			return 0, "", fmt.Errorf("has %s in one line: write its keys on lines of their own first", f.parentKey)
		default:
			return lineOffset(b, key.Line+1), indentLines(f.text, value.Column-1), nil
		}
	}
	first := root.Content[0]
	return leadingCommentsOffset(b, lineOffset(b, first.Line)), indentLines(whole, first.Column-1), nil
}

// lineOffset is where a line begins, counted from 1.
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

// insertMarkedBlock puts a text between its two comments, with the line ends of the file.
func insertMarkedBlock(old []byte, place int, text string) []byte {
	end := "\n"
	if bytes.Contains(old, []byte("\r\n")) {
		end = "\r\n"
	}
	block := beginMarker + " (flotilla mirror config --remove takes this part back)\n" + text + endMarker + "\n"
	block = strings.ReplaceAll(block, "\n", end)
	if place > 0 && old[place-1] != '\n' { // the last line has no end, which removeFragments gives back
		block = end + strings.TrimSuffix(block, end)
	}
	return slices.Concat(old[:place], []byte(block), old[place:])
}

// removeFragments takes out what addFragment put in.
func removeFragments(b []byte) (rest []byte, found bool, err error) {
	inside, end := false, "" // of the lines in the part
	for line := range bytes.Lines(b) {
		text := bytes.TrimSpace(line)
		begins, ends := bytes.HasPrefix(text, []byte(beginMarker)), bytes.HasPrefix(text, []byte(endMarker))
		switch {
		case begins && inside, ends && !inside:
			return nil, false, fmt.Errorf("has %q without the other of the two lines around flotilla's part", text)
		case begins:
			inside, found, end = true, true, "\n"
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
		return nil, false, fmt.Errorf("has %q without the other of the two lines around flotilla's part", beginMarker)
	}
	return rest, found, nil
}

// at returns what is in a tree of tables below these keys.
func lookupTree(tree any, keys ...string) any {
	for _, key := range keys {
		table, _ := tree.(map[string]any)
		tree = table[key]
	}
	return tree
}
