package settings

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// referenceSuffix turns the name of a field into the name of its reference, as in passwordFrom.
const referenceSuffix = "From"

// maxReferencedSize limits a file that a reference names, in bytes.
const maxReferencedSize = 128 << 10

// referableFields are the fields whose value may come from a file or an environment variable.
var referableFields = []string{"ca", "clientCert", "clientKey", "jwks", "keys", "password", "rootCertBundle", "secret", "trustedRoot", "url", "username"}

// LoadFile reads a configuration document and resolves its references, as Load does. Relative
// paths start at the directory of the file.
func LoadFile(path string) (document []byte, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if document, err = Load(f, filepath.Dir(path)); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return document, nil
}

// Load reads a configuration document, and replaces each reference, such as passwordFrom, with the
// field and value that it stands for. Relative paths start at dir. Every field stays on its line,
// so that later errors point into the original. The result contains secrets.
//
// Load reads this machine's files and environment, so it must never get a document from the network.
func Load(r io.Reader, dir string) (document []byte, err error) {
	const maxEncodedSize = 2*MaxSourceSize + 2 // as UTF-16
	text, err := io.ReadAll(io.LimitReader(r, maxEncodedSize+1))
	if err != nil {
		return nil, err
	}
	if len(text) <= maxEncodedSize { // decoding could make a truncated file short enough for Parse
		text, err = textfile.Decode(text)
		if err != nil {
			return nil, oci.ErrUnsupported.Because("the document %v", err)
		}
	}
	src, err := Parse(text)
	if err != nil {
		return nil, err
	}
	resolved := src.resolveReferences("", src.root, dir)
	if err := src.Reject(src.problems...); err != nil {
		return nil, err
	}
	if resolved == 0 {
		return text, nil
	}
	return src.marshalKeepingLineNumbers(text), nil
}

// marshalKeepingLineNumbers encodes the parsed document as flow-style YAML, and keeps each node on its
// original line. text is the original document, whose leading comments are copied to the result.
func (s *Source) marshalKeepingLineNumbers(text []byte) []byte {
	var w flowWriter
	for line := range strings.Lines(string(text)) { // the leading comments may hold the revision
		if w.newlines+1 >= s.root.Line {
			break
		}
		w.WriteString(line)
		w.newlines++
	}
	w.writeNode(s.root, false)
	return []byte(w.String() + "\n")
}

// resolveReferences replaces each reference below n, such as passwordFrom, with its value, and returns the
// number of references. It records invalid references, and syntax that flowWriter cannot write, as problems.
// The path of a problem names only top-level fields and references, because a quoting mistake can turn part
// of a password into a field name.
func (s *Source) resolveReferences(path string, n *yaml.Node, dir string) (resolved int) {
	if !s.expectNoAnchorOrTag(path, n) {
		return 0
	}
	for i, child := range n.Content {
		switch {
		case n.Kind == yaml.SequenceNode:
			resolved += s.resolveReferences(fmt.Sprintf("%s[%d]", path, i), child, dir)
		case i%2 == 0:
			s.expectKind(path, child, yaml.ScalarNode, "a mapping with names as its keys")
		case n == s.root:
			resolved += s.resolveReferences(strings.Trim(fmt.Sprintf("%.40q", n.Content[i-1].Value), `"`), child, dir)
		case fieldOfReferenceKey(n.Content[i-1].Value) != "":
			s.resolveReference(path, n, n.Content[i-1], child, dir)
			resolved++
		default:
			resolved += s.resolveReferences(path, child, dir)
		}
	}
	return resolved
}

// fieldOfReferenceKey returns "password" for the key passwordFrom, and "" if key is not a reference.
func fieldOfReferenceKey(key string) string {
	for _, field := range referableFields {
		if isSameName(field+referenceSuffix, key) {
			return field
		}
	}
	return ""
}

// resolveReference replaces one reference in the mapping entry, such as passwordFrom, with the plain field
// and the value read from the file or environment variable. It records a failure as a problem.
func (s *Source) resolveReference(path string, entry, key, value *yaml.Node, dir string) {
	field := fieldOfReferenceKey(key.Value)
	path += "." + field + referenceSuffix
	s.lines[path] = key.Line
	for pair := range slices.Chunk(entry.Content, 2) {
		if isSameName(field, pair[0].Value) {
			s.addProblem(path, "give either %s or %s, and only once", field, field+referenceSuffix)
			return
		}
	}
	text, err := readReference(field, value, dir)
	if err != nil {
		s.addProblem(path, "%v", err)
		return
	}
	key.Value = field
	*value = yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: text, Line: key.Line}
}

// errMalformedReference does not quote the value, which may be the secret itself.
var errMalformedReference = errors.New("must be {file: PATH} or {env: NAME}")

// readReference returns the value for field from the file or variable that ref names.
func readReference(field string, ref *yaml.Node, dir string) (string, error) {
	if ref.Kind != yaml.MappingNode || len(ref.Content) != 2 || ref.Content[1].Kind != yaml.ScalarNode || isBlank(ref.Content[1]) {
		return "", errMalformedReference
	}
	var content []byte
	var origin string
	switch kind, name := ref.Content[0].Value, strings.TrimSpace(ref.Content[1].Value); {
	case name == "":
		return "", errMalformedReference
	case isSameName("env", kind):
		origin = fmt.Sprintf("the environment variable %.80q", name)
		value, isSet := os.LookupEnv(name)
		if !isSet {
			return "", fmt.Errorf("%s is not set", origin)
		}
		content = []byte(value)
	case isSameName("file", kind):
		if strings.HasPrefix(name, "~") {
			return "", errors.New("~ is not expanded: write the full path")
		}
		origin = name
		if !filepath.IsAbs(name) {
			origin = filepath.Join(dir, name)
		}
		var err error
		if content, err = readReferencedFile(origin); err != nil {
			return "", err
		}
	default:
		return "", errMalformedReference
	}
	text, err := decodeReferenced(field, content)
	if err != nil {
		return "", fmt.Errorf("%s %w", origin, err)
	}
	return text, nil
}

func readReferencedFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, maxReferencedSize+1))
	if len(content) > maxReferencedSize {
		return nil, fmt.Errorf("%s is larger than %d KiB", path, maxReferencedSize>>10)
	}
	return content, err
}

// decodeReferenced converts the content of a file or variable to the text of a field. A password
// keeps all its lines, because some registries take a JSON key as the password. Errors are worded
// to follow the name of the file.
func decodeReferenced(field string, content []byte) (text string, err error) {
	switch field {
	case "ca", "clientCert", "rootCertBundle":
		content, err = textfile.Certificates(content)
	case "clientKey":
		content, err = textfile.PrivateKey(content)
	default:
		content, err = textfile.Decode(content)
	}
	text = strings.TrimSpace(string(content))
	switch {
	case err != nil:
		return "", err
	case text == "": // an empty field would keep the stored secret, and hide the mistake
		return "", errors.New("is empty")
	case !utf8.ValidString(text):
		return "", errors.New("is not UTF-8 or UTF-16 text")
	}
	return text, nil
}

// flowWriter writes a YAML tree in flow style, with each node on its original line. The encoder of
// package yaml chooses the lines itself.
type flowWriter struct {
	strings.Builder
	newlines int
}

// writeNode writes n in flow style. wasInFlow is true if n's parent was already in flow style in the
// original, so that a plain scalar can be copied without quotes.
func (w *flowWriter) writeNode(n *yaml.Node, wasInFlow bool) {
	for ; w.newlines+1 < n.Line; w.newlines++ {
		w.WriteString("\n ")
	}
	switch {
	case isBlank(n):
		w.WriteString("null")
	case n.Kind == yaml.ScalarNode && n.Style == 0 && wasInFlow && !strings.Contains(n.Value, "\n"):
		w.WriteString(n.Value + " ") // decodeMapping must see that a password had no quotes
	case n.Kind == yaml.ScalarNode:
		w.WriteString(strconv.QuoteToASCII(n.Value))
	case n.Kind == yaml.SequenceNode:
		w.writeChildren(n, "[", ", ", "]")
	default:
		w.writeChildren(n, "{", ": ", "}")
	}
}

// writeChildren writes the children of n between opening and closing. It takes them in pairs, such as a key
// and its value, and writes pairSeparator within each pair and a comma between pairs.
func (w *flowWriter) writeChildren(n *yaml.Node, opening, pairSeparator, closing string) {
	w.WriteString(opening)
	for i, child := range n.Content {
		if i%2 == 1 {
			w.WriteString(pairSeparator)
		} else if i > 0 {
			w.WriteString(", ")
		}
		w.writeNode(child, n.Style&yaml.FlowStyle != 0)
	}
	w.WriteString(closing)
}
