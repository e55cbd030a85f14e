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

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// maxProblems limits how many problems one error lists.
const maxProblems = 20

// secretFields are the fields whose text must not appear in a message, even if a quoting mistake
// turns a part of it into YAML syntax.
var secretFields = []string{"clientKey", "password", "secret"}

// Problem is a mistake in a document.
type Problem struct {
	Path string // field with the mistake, such as rules[0].who[2]; empty for the whole document
	Text string
}

// Source is a parsed YAML or JSON document that knows the line of each decoded field.
//
// Decoding is strict: unknown or repeated fields, wrong types, anchors, aliases and tags are
// errors. Strings are taken as written, so the tag 1.10 does not become the number 1.1. Encodings,
// line endings, blanks around a string, and the letter case and hyphens of field names do not
// matter. A field without a value keeps its default.
//
// The zero Source has no lines, and can still Reject.
type Source struct {
	root      *yaml.Node
	lines     map[string]int  // by path
	hasValue  map[string]bool // by top-level field that the document mentions
	isDecoded map[string]bool // by path of a field that has a value
	problems  []Problem
}

// Parse parses text, which must hold exactly one document. Errors are ErrUnsupported.
func Parse(text []byte) (*Source, error) {
	s := &Source{lines: map[string]int{}, hasValue: map[string]bool{}, isDecoded: map[string]bool{}}
	if err := checkSourceSize(text); err != nil {
		return nil, s.Reject(Problem{Text: err.Error()})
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
	if err := dec.Decode(&doc); errors.Is(err, io.EOF) || (err == nil && len(doc.Content) != 1) {
		return nil, errors.New("the document is empty; write {} for one that changes nothing")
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
// point to a string, bool, int, float64 or time.Duration, or to slices, structs and pointers of those.
// The error lists all problems.
func (s *Source) Decode(fields map[string]any) error {
	fields = maps.Clone(fields)
	fields[schemaField] = new(string)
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

// Locate adds a field's line and path to the message of an error, and keeps its kind.
func (s *Source) Locate(path string, err error) error {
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
	return s.prefixLine(p.Path, text)
}

// prefixLine puts the line of the field at path before text, if the document has that field.
func (s *Source) prefixLine(path, text string) string {
	if line := s.findLine(path); line > 0 {
		return "line " + strconv.Itoa(line) + ": " + text
	}
	return text
}

// findLine returns the line of a field, or of its parent if the field is missing, or else 0.
func (s *Source) findLine(path string) int {
	for s.lines[path] == 0 && strings.ContainsAny(path, ".[") {
		path = path[:strings.LastIndexAny(path, ".[")]
	}
	return s.lines[path]
}

// Has reports whether the document gives a value to the decoded field at path, such as
// "settings.copies".
func (s *Source) Has(path string) bool { return s.isDecoded[path] }

// Mentions is like Has, but also counts a field without a value.
func (s *Source) Mentions(path string) bool { return s.lines[path] != 0 }

// hasSection reports whether the document gives one of the fields a value. The default section is
// also present if one of its fields has no value, or if the document has no fields at all.
func (s *Source) hasSection(fields map[string]any, isDefault bool) bool {
	for name := range fields {
		if hasValue, isMentioned := s.hasValue[name]; hasValue || (isMentioned && isDefault) {
			return true
		}
	}
	return isDefault && len(s.hasValue) == 0
}

func (s *Source) addProblem(path, format string, args ...any) {
	s.problems = append(s.problems, Problem{path, fmt.Sprintf(format, args...)})
}

// expectNoAnchorOrTag reports whether n is free of anchors, aliases and YAML tags. If not, it records a
// problem for path at n's line. The message quotes no part of n, which may be a password that begins with *
// or !.
func (s *Source) expectNoAnchorOrTag(path string, n *yaml.Node) bool {
	switch {
	case n.Kind == yaml.AliasNode || n.Anchor != "":
		s.addProblem(path, "anchors and aliases are not supported; put text that begins with & or * in quotes")
	case n.Style&yaml.TaggedStyle != 0:
		s.addProblem(path, "YAML tags such as !!str are not supported; put text that begins with ! in quotes")
	default:
		return true
	}
	s.lines[path] = n.Line
	return false
}

// expectKind records the line of a node, and reports whether the node has the given kind and no
// anchor or tag.
func (s *Source) expectKind(path string, n *yaml.Node, kind yaml.Kind, want string) bool {
	s.lines[path] = n.Line
	if !s.expectNoAnchorOrTag(path, n) {
		return false
	}
	if n.Kind != kind || (kind == yaml.ScalarNode && n.ShortTag() == "!!null") {
		s.addProblem(path, "must be %s", want)
		return false
	}
	return true
}

func (s *Source) decodeMapping(path string, n *yaml.Node, fields map[string]any) {
	if !s.expectKind(path, n, yaml.MappingNode, "a mapping") {
		return
	}
	hasSecret := slices.ContainsFunc(secretFields, func(name string) bool { return fields[name] != nil })
	followsUnquotedSecret := false
	seen := map[string]bool{}
	for pair := range slices.Chunk(n.Content, 2) {
		key, value := pair[0], pair[1]
		name, isKnown := matchField(key.Value, fields)
		isReference := fields[fieldOfReferenceKey(key.Value)] != nil
		hint := ""
		switch {
		case isKnown:
		case isReference:
			name = fieldOfReferenceKey(key.Value) + referenceSuffix
		case hasSecret && (isBlank(value) || followsUnquotedSecret || strings.Contains(key.Value, ":")):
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
		case isReference:
			s.addProblem(fieldPath, "a node does not resolve references that it receives; use flotilla apply, or send the value itself")
		case !isKnown:
			s.addProblem(fieldPath, "unknown field; the known fields are %s%s", strings.Join(listFieldNames(fields), ", "), hint)
		case seen[name]:
			s.addProblem(fieldPath, "appears twice; merge the two into one")
		case !isBlank(value):
			s.decodeValue(fieldPath, value, fields[name])
			s.isDecoded[fieldPath] = true
		}
		seen[name] = true
		if slices.Contains(secretFields, name) && n.Style&yaml.FlowStyle != 0 && value.Style == 0 {
			followsUnquotedSecret = true
		}
		if path == "" {
			s.hasValue[name] = !isBlank(value)
		}
	}
}

// listFieldNames returns the sorted names of fields and of their references.
func listFieldNames(fields map[string]any) []string {
	names := slices.DeleteFunc(slices.Collect(maps.Keys(fields)), func(name string) bool { return name == schemaField })
	for _, name := range referableFields {
		if fields[name] != nil {
			names = append(names, name+referenceSuffix)
		}
	}
	slices.Sort(names)
	return names
}

// matchField returns the field that key names.
func matchField(key string, fields map[string]any) (name string, ok bool) {
	for name := range fields {
		if isSameName(name, key) {
			return name, true
		}
	}
	return "", false
}

// isSameName reports whether key spells name, as mainZone, main-zone and MAIN_ZONE all do.
func isSameName(name, key string) bool {
	return strings.EqualFold(name, strings.ReplaceAll(strings.ReplaceAll(strings.TrimSpace(key), "-", ""), "_", ""))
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
		*ptr = s.decodeBool(path, n)
	case *time.Duration:
		if s.expectKind(path, n, yaml.ScalarNode, "a duration") {
			var err error
			if *ptr, err = ParseDuration(text); err != nil {
				s.addProblem(path, "%.40q is not a duration, such as 5m, 6h or 7d", text)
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
	case *map[string]string:
		*ptr = s.decodeStringMap(path, n)
	default:
		switch target := reflect.ValueOf(ptr).Elem(); target.Kind() {
		case reflect.String:
			var text string
			s.decodeValue(path, n, &text)
			target.SetString(text)
		case reflect.Slice:
			s.decodeList(path, n, target)
		case reflect.Pointer:
			target.Set(reflect.New(target.Type().Elem()))
			s.decodeValue(path, n, target.Interface())
		default:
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

// decodeStringMap decodes a mapping whose keys the operator chooses. Unlike field names, these keys keep
// their spelling.
func (s *Source) decodeStringMap(path string, n *yaml.Node) map[string]string {
	if !s.expectKind(path, n, yaml.MappingNode, "a mapping") {
		return nil
	}
	values := map[string]string{}
	for pair := range slices.Chunk(n.Content, 2) {
		name := strings.TrimSpace(pair[0].Value)
		value := ""
		itemPath := fmt.Sprintf("%s.%.40q", path, name)
		if !s.expectKind(itemPath, pair[0], yaml.ScalarNode, "a name") {
			continue
		}
		if _, isRepeated := values[name]; isRepeated {
			s.addProblem(itemPath, "appears twice")
		}
		s.decodeValue(itemPath, pair[1], &value)
		values[name] = value
	}
	return values
}

// decodeBool accepts the words of YAML 1.1 for true and false, with or without quotes.
func (s *Source) decodeBool(path string, n *yaml.Node) bool {
	if !s.expectKind(path, n, yaml.ScalarNode, "true or false") {
		return false
	}
	switch strings.ToLower(strings.TrimSpace(n.Value)) {
	case "true", "yes", "y", "on":
		return true
	case "false", "no", "n", "off":
	default:
		s.addProblem(path, "must be true or false")
	}
	return false
}

var leadingDays = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?)d([0-9].*)?$`)

// ParseDuration is time.ParseDuration, but also accepts leading days, such as 30d, 1.5d or 1d12h.
func ParseDuration(text string) (time.Duration, error) {
	// Days are parsed as 24 times that many hours, so that time.ParseDuration detects an overflow.
	if m := leadingDays.FindStringSubmatch(text); m != nil {
		text = strings.Repeat(m[1]+"h", 24) + m[2]
	}
	return time.ParseDuration(text)
}

// FormatDuration is the inverse of ParseDuration. It writes whole days as such.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	if d > 0 && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}
	return d.String()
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
