package settings

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/textfile"
)

// MaxDocumentSize limits a document, in bytes.
const MaxDocumentSize = 192 << 10

// maxProblems limits how many problems one error lists.
const maxProblems = 20

// secretField is the field whose text must not appear in a message, even if a quoting mistake
// turns a part of it into YAML syntax.
const secretField = "password"

// Problem is a mistake in a document.
type Problem struct {
	Path string // field with the mistake, such as rules[0].who[2]; empty for the whole document
	Text string
}

// Source is a parsed YAML or JSON document that knows the line of each decoded field.
//
// Decoding is strict: unknown or repeated fields, wrong types, anchors, aliases and tags are
// errors. Strings are taken as written, so the tag 1.10 does not become the number 1.1. Encodings,
// line endings, blanks around a string and the letter case of field names do not matter, and a
// field without a value keeps its default.
//
// The zero Source has no lines, and can still Reject.
type Source struct {
	root     *yaml.Node
	lines    map[string]int  // by path
	hasValue map[string]bool // by top-level field that the document mentions
	problems []Problem
}

// Parse parses text, which must hold exactly one document. Errors are ErrUnsupported.
func Parse(text []byte) (*Source, error) {
	s := &Source{lines: map[string]int{}, hasValue: map[string]bool{}}
	if len(text) > MaxDocumentSize {
		return nil, s.Reject(Problem{Text: fmt.Sprintf("larger than %d KiB", MaxDocumentSize>>10)})
	}
	var err error
	if s.root, err = parseRoot(textfile.YAML(text)); err != nil {
		return nil, s.Reject(Problem{Text: err.Error()})
	}
	return s, nil
}

func parseRoot(text string) (*yaml.Node, error) {
	dec := yaml.NewDecoder(strings.NewReader(text))
	var doc yaml.Node
	if err := dec.Decode(&doc); errors.Is(err, io.EOF) || err == nil && len(doc.Content) != 1 {
		return nil, errors.New("the document is empty; write {} for a policy that allows nothing")
	} else if err != nil {
		return nil, textfile.ExplainYAML(text, err)
	}
	var second yaml.Node
	switch err := dec.Decode(&second); {
	case err == nil:
		return nil, fmt.Errorf("line %d: a second YAML document begins here", second.Line)
	case !errors.Is(err, io.EOF):
		return nil, textfile.ExplainYAML(text, err)
	}
	return doc.Content[0], nil
}

// FieldsOf returns pointers to the fields of the struct that ptr points to, by their yaml names.
func FieldsOf(ptr any) map[string]any {
	fields := map[string]any{}
	for field, value := range reflect.ValueOf(ptr).Elem().Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		fields[name] = value.Addr().Interface()
	}
	return fields
}

// Decode stores the top-level fields of the document in the pointers of the same names. They may
// point to a string, bool, int, float64 or time.Duration, or to slices and structs of those. The
// error lists all problems.
func (s *Source) Decode(fields map[string]any) error {
	s.decodeMapping("", s.root, fields)
	return s.Reject(s.problems...)
}

// Reject returns one ErrUnsupported that lists the problems with their lines, or nil if there are none.
func (s *Source) Reject(problems ...Problem) error {
	if len(problems) == 0 {
		return nil
	}
	return oci.ErrUnsupported.Because("invalid document: %s", s.Format(problems))
}

// Format lists the first problems in one line.
func (s *Source) Format(problems []Problem) string {
	var texts []string
	for _, p := range problems[:min(len(problems), maxProblems)] {
		texts = append(texts, s.formatProblem(p))
	}
	if more := len(problems) - maxProblems; more > 0 {
		texts = append(texts, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(texts, "; ")
}

// locate adds a field's line and path to the message of an error, and keeps its kind.
func (s *Source) locate(path string, err error) error {
	if known, ok := errors.AsType[*oci.Error](err); ok && !errors.Is(err, oci.ErrUnavailable) {
		return known.Because("%s", s.formatProblem(Problem{path, known.Message}))
	}
	return err
}

func (s *Source) formatProblem(p Problem) string {
	text := p.Text
	if p.Path != "" {
		text = p.Path + ": " + text
	}
	if line := s.lines[p.Path]; line > 0 {
		text = "line " + strconv.Itoa(line) + ": " + text
	}
	return text
}

// hasSection reports whether the document gives one of the fields a value. The default section is
// also present if one of its fields has no value, or if the document has no fields at all.
func (s *Source) hasSection(fields map[string]any, isDefault bool) bool {
	for name := range fields {
		if hasValue, isMentioned := s.hasValue[name]; hasValue || isMentioned && isDefault {
			return true
		}
	}
	return isDefault && len(s.hasValue) == 0
}

func (s *Source) addProblem(path, format string, args ...any) {
	s.problems = append(s.problems, Problem{path, fmt.Sprintf(format, args...)})
}

// expectKind records the line of a node, and reports whether the node has the given kind and no
// anchor or tag. Messages quote no part of the node, which may be a password that begins with * or !.
func (s *Source) expectKind(path string, n *yaml.Node, kind yaml.Kind, want string) bool {
	s.lines[path] = n.Line
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "":
		s.addProblem(path, "anchors and aliases are not supported; put text that begins with & or * in quotes")
	case n.Style&yaml.TaggedStyle != 0:
		s.addProblem(path, "YAML tags such as !!str are not supported; put text that begins with ! in quotes")
	case n.Kind != kind || kind == yaml.ScalarNode && n.ShortTag() == "!!null":
		s.addProblem(path, "must be %s", want)
	default:
		return true
	}
	return false
}

func (s *Source) decodeMapping(path string, n *yaml.Node, fields map[string]any) {
	if !s.expectKind(path, n, yaml.MappingNode, "a mapping") {
		return
	}
	_, hasSecret := fields[secretField]
	seen := map[string]bool{}
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, value := n.Content[i], n.Content[i+1]
		name, isKnown := matchField(key.Value, fields)
		hint := ""
		switch {
		case isKnown:
		case hasSecret && (isBlank(value) || n.Style&yaml.FlowStyle != 0 && seen[secretField] || strings.Contains(key.Value, ":")):
			// In {password: abc,def} and {password:abc}, the key is a part of the password.
			name, hint = "(hidden)", ", and a password with punctuation needs quotes"
		default:
			name = fmt.Sprintf("%.40q", key.Value)
		}
		fieldPath := strings.TrimPrefix(path+"."+name, ".")
		if !s.expectKind(fieldPath, key, yaml.ScalarNode, "a name") {
			continue
		}
		switch {
		case !isKnown:
			s.addProblem(fieldPath, "unknown field; the known fields are %s%s", strings.Join(slices.Sorted(maps.Keys(fields)), ", "), hint)
		case seen[name]:
			s.addProblem(fieldPath, "appears twice")
		case !isBlank(value):
			s.decodeValue(fieldPath, value, fields[name])
		}
		seen[name] = true
		if path == "" {
			s.hasValue[name] = !isBlank(value)
		}
	}
}

// matchField returns the field that key names, ignoring letter case and surrounding blanks.
func matchField(key string, fields map[string]any) (name string, ok bool) {
	for name := range fields {
		if strings.EqualFold(name, strings.TrimSpace(key)) {
			return name, true
		}
	}
	return "", false
}

// isBlank reports whether a node is a missing value or a plain null.
func isBlank(n *yaml.Node) bool {
	return n.Kind == yaml.ScalarNode && n.Style == 0 && n.Anchor == "" && n.ShortTag() == "!!null"
}

func (s *Source) decodeValue(path string, n *yaml.Node, ptr any) {
	text := strings.TrimSpace(n.Value)
	switch ptr := ptr.(type) {
	case *string:
		s.expectKind(path, n, yaml.ScalarNode, "a string")
		*ptr = text
	case *bool:
		if s.expectKind(path, n, yaml.ScalarNode, "true or false") && n.Decode(ptr) != nil {
			s.addProblem(path, "must be true or false")
		}
	case *time.Duration:
		if s.expectKind(path, n, yaml.ScalarNode, "a duration") {
			var err error
			if *ptr, err = time.ParseDuration(text); err != nil {
				s.addProblem(path, "%.40q is not a duration, such as 5m", text)
			}
		}
	case *float64:
		*ptr, _ = s.decodeNumber(path, n)
	case *int:
		if v, ok := s.decodeNumber(path, n); ok && (v != math.Trunc(v) || math.Abs(v) > math.MaxInt32) {
			s.addProblem(path, "%.40q must be a whole number up to %d", text, math.MaxInt32)
		} else if ok {
			*ptr = int(v)
		}
	default:
		if target := reflect.ValueOf(ptr).Elem(); target.Kind() == reflect.Slice {
			s.decodeList(path, n, target)
		} else {
			s.decodeMapping(path, n, FieldsOf(ptr))
		}
	}
}

func (s *Source) decodeList(path string, n *yaml.Node, list reflect.Value) {
	if !s.expectKind(path, n, yaml.SequenceNode, "a list") {
		return
	}
	list.Set(reflect.MakeSlice(list.Type(), len(n.Content), len(n.Content)))
	for i, item := range n.Content {
		s.decodeValue(fmt.Sprintf("%s[%d]", path, i), item, list.Index(i).Addr().Interface())
	}
}

// decimalNumber excludes what else ParseFloat accepts: NaN, infinities and hexadecimal numbers.
var decimalNumber = regexp.MustCompile(`^[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?$`)

// decodeNumber accepts a decimal number with or without quotes.
func (s *Source) decodeNumber(path string, n *yaml.Node) (v float64, ok bool) {
	if !s.expectKind(path, n, yaml.ScalarNode, "a number") {
		return 0, false
	}
	text := strings.TrimSpace(n.Value)
	v, err := strconv.ParseFloat(text, 64)
	if err != nil || !decimalNumber.MatchString(text) {
		s.addProblem(path, "%.40q is not a number", n.Value)
		return 0, false
	}
	return v, true
}
