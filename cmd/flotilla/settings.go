package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/api/textfile"
)

// maxSettings bounds a configuration file; one that says everything has 4 KiB.
const maxSettings = 1 << 20

// settle gives a node's flags the values of the first place that has one: the
// command line, then the environment, then the configuration file. It returns the
// names there that are no setting, such as misspelt ones. These do not stop a node:
// a file may be written for a later version.
func settle(f *pflag.FlagSet) ([]unknown, error) {
	if err := fromEnvironment(f, nil); err != nil {
		return nil, err
	}
	strange := unknownVariables(f, os.Environ())
	path := f.Lookup("config").Value.String()
	if path == "" {
		return strange, nil
	}
	more, err := fromFile(f, path)
	if err != nil {
		return strange, usageError{fmt.Errorf("--config %s: %w", path, err)}
	}
	return append(strange, more...), nil
}

// unknown is a name that is no setting.
type unknown struct{ where, name, nearest string }

func (u unknown) String() string {
	text := fmt.Sprintf("%s: unknown setting %.60q", u.where, u.name)
	if u.nearest != "" {
		text += "; did you mean " + u.nearest + "?"
	}
	return text
}

// ofServices finds the variables that Kubernetes makes for services whose names
// begin with flotilla.
var ofServices = regexp.MustCompile(`^FLOTILLA_(.+_)?(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT(_[0-9]+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)=`)

// unknownVariables finds the FLOTILLA_ variables that neither serve nor another
// command reads.
func unknownVariables(f *pflag.FlagSet, environ []string) (strange []unknown) {
	const prefix = "FLOTILLA_" // left out where names are compared: it would make all of them alike
	known := []string{"SERVER", "CA"}
	f.VisitAll(func(flag *pflag.Flag) { known = append(known, strings.TrimPrefix(environmentName(flag.Name), prefix)) })
	for _, variable := range environ {
		name, _, _ := strings.Cut(variable, "=")
		short, ours := strings.CutPrefix(name, prefix)
		if !ours || ofServices.MatchString(variable) || slices.Contains(known, short) {
			continue
		}
		meant := nearest(short, known)
		if meant != "" {
			meant = prefix + meant
		}
		strange = append(strange, unknown{"environment", name, meant})
	}
	return strange
}

// fromFile sets each flag that has no value yet from a YAML file: a mapping whose
// keys are the flags' names. Texts are taken as they are written.
func fromFile(f *pflag.FlagSet, path string) ([]unknown, error) {
	root, err := readSettings(path)
	if err != nil || root == nil {
		return nil, err
	}
	if root.Kind != yaml.MappingNode {
		return nil, fmt.Errorf("line %d: expected lines such as \"zone: paris\"", root.Line)
	}
	var known []string
	f.VisitAll(func(flag *pflag.Flag) { known = append(known, flag.Name) })
	var strange []unknown
	var errs []error
	seen := map[string]bool{}
	for i := 0; i+1 < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		name := strings.ReplaceAll(word(key.Value), "_", "-")
		flag := f.Lookup(name)
		switch {
		case name == "config":
			err = errors.New("a configuration file cannot name another one")
		case flag == nil:
			strange = append(strange, unknown{fmt.Sprintf("%s, line %d", path, key.Line), key.Value, nearest(name, known)})
			continue
		case seen[name]:
			err = errors.New("appears twice")
		default:
			err = setNode(f, flag, value)
		}
		seen[name] = true
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %s: %w", key.Line, name, err))
		}
	}
	return strange, errors.Join(errs...)
}

// setNode sets a flag that has no value yet. A key without a value says nothing.
func setNode(f *pflag.FlagSet, flag *pflag.Flag, value *yaml.Node) error {
	list, many := flag.Value.(pflag.SliceValue)
	switch {
	case value.Kind == yaml.ScalarNode && (value.ShortTag() == "!!null" || value.Value == ""):
		return nil
	case value.Kind == yaml.SequenceNode && many:
		texts := make([]string, 0, len(value.Content))
		for _, item := range value.Content {
			if item.Kind != yaml.ScalarNode {
				return errors.New("must be a list of strings")
			}
			texts = append(texts, item.Value)
		}
		if flag.Changed {
			return nil
		}
		flag.Changed = true
		return list.Replace(texts)
	case value.Kind != yaml.ScalarNode:
		return errors.New("must be a single value")
	case flag.Changed:
		return nil
	}
	// Not by f.Set, whose error would name a flag of the command line.
	if err := flag.Value.Set(value.Value); err != nil {
		return err
	}
	flag.Changed = true
	return nil
}

// readSettings returns the only document of a file, nil for an empty one.
func readSettings(path string) (*yaml.Node, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	b, err := io.ReadAll(io.LimitReader(file, maxSettings+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxSettings {
		return nil, fmt.Errorf("is larger than %d KiB", maxSettings>>10)
	}
	text := textfile.YAML(b)
	dec := yaml.NewDecoder(strings.NewReader(text))
	var doc, more yaml.Node
	if err := dec.Decode(&doc); errors.Is(err, io.EOF) || err == nil && len(doc.Content) == 0 {
		return nil, nil
	} else if err != nil {
		return nil, textfile.ExplainYAML(text, err)
	}
	if err := dec.Decode(&more); err == nil {
		return nil, fmt.Errorf("line %d: a second YAML document begins here", more.Line)
	} else if !errors.Is(err, io.EOF) {
		return nil, textfile.ExplainYAML(text, err)
	}
	if root := doc.Content[0]; root.ShortTag() != "!!null" {
		return root, nil
	}
	return nil, nil
}

// nearest returns the name that was probably meant, "" if none is close: at most
// half of its letters differ, and no more than three.
func nearest(name string, known []string) string {
	best, least := "", 4
	for _, k := range known {
		if d := distance(name, k); d < least && 2*d <= len(k) {
			best, least = k, d
		}
	}
	return best
}

// distance counts the letters that must be added, dropped or changed to make one
// name of the other (Levenshtein's distance).
func distance(a, b string) int {
	if len(a) > 100 || len(b) > 100 { // no setting is as long
		return 100
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		before := row[0]
		row[0] = i + 1
		for j := range len(b) {
			changed := before
			if a[i] != b[j] {
				changed++
			}
			before = row[j+1]
			row[j+1] = min(changed, row[j]+1, before+1)
		}
	}
	return row[len(b)]
}
