package servecmd

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/spelling"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// maxConfigFileSize bounds a configuration file. A file with every setting has about 4 KiB.
const maxConfigFileSize = 1 << 20

// loadSettings fills in a node's flags from the environment and the configuration file. The command line
// takes precedence over the environment, and the environment over the file. It returns the names that match
// no setting.
func loadSettings(f *pflag.FlagSet) ([]unknownSetting, error) {
	if err := cli.SetFlagsFromEnv(f, nil); err != nil {
		return nil, err
	}
	unknownNames := findUnknownEnvVars(f, os.Environ())
	path := f.Lookup("config").Value.String()
	if path == "" {
		return unknownNames, nil
	}
	more, err := setFlagsFromFile(f, path)
	if err != nil {
		return unknownNames, cli.NewUsageError(fmt.Errorf("--config %s: %w", path, err))
	}
	return append(unknownNames, more...), nil
}

// unknownSetting is a name in the environment or the configuration file that matches no flag.
type unknownSetting struct {
	source, name, suggestion string
	// mayBeForeign marks a variable that resembles no setting. The environment is shared, so another program may read it.
	mayBeForeign bool
}

func (u unknownSetting) String() string {
	text := fmt.Sprintf("%s: unknown setting %.60q", u.source, u.name)
	if u.suggestion != "" {
		text += "; did you mean " + u.suggestion + "?"
	}
	return text
}

// findUnknownEnvVars returns the variables that no command reads, if they begin with FLOTILLA_ or resemble a setting.
func findUnknownEnvVars(f *pflag.FlagSet, environ []string) (unknownNames []unknownSetting) {
	var settings []string
	f.VisitAll(func(flag *pflag.Flag) { settings = append(settings, cli.EnvVarName(flag.Name)) })

	known := slices.Clone(settings)
	for _, flagOfOtherCommand := range []string{"server", "ca", "machine", "cluster", "runtime-socket"} {
		known = append(known, cli.EnvVarName(flagOfOtherCommand))
	}

	for _, variable := range environ {
		name, _, _ := strings.Cut(variable, "=")
		if slices.Contains(known, name) || cli.IsLinkVariable(variable) {
			continue
		}

		meant := findMeantVariable(name, settings)
		if meant != "" || strings.HasPrefix(name, envPrefix) {
			unknown := unknownSetting{source: "environment", name: name, suggestion: meant, mayBeForeign: meant == ""}
			unknownNames = append(unknownNames, unknown)
		}
	}
	return unknownNames
}

const envPrefix = "FLOTILLA_"

// pathSuffix matches what people add to the name of a setting that takes a path.
var pathSuffix = regexp.MustCompile(`_(FILE|DIR|PATH)$`)

// findMeantVariable returns the variable of which name is a near miss, or "". A near miss stops a node, so the limit
// is tighter than that of a suggestion: FLOTILLA_HOME is not taken for FLOTILLA_NAME.
func findMeantVariable(name string, variables []string) (meant string) {
	const lettersPerMistake = 7

	name = strings.ToUpper(name)
	if withoutSuffix := pathSuffix.ReplaceAllString(name, ""); slices.Contains(variables, withoutSuffix) {
		return withoutSuffix
	}

	least := math.MaxInt
	for _, variable := range variables {
		limit := 1 + len(strings.TrimPrefix(variable, envPrefix))/lettersPerMistake
		if d := spelling.Distance(name, variable); d <= limit && d < least {
			meant = variable
			least = d
		}
	}
	return meant
}

// setFlagsFromFile sets each flag that is still unset from a YAML mapping of flag names to values.
// Scalars are used as written, without YAML's type conversions.
func setFlagsFromFile(f *pflag.FlagSet, path string) ([]unknownSetting, error) {
	root, err := readConfigFile(path)
	if err != nil || root == nil {
		return nil, err
	}
	if root.Kind != yaml.MappingNode {
		return nil, fmt.Errorf("line %d: expected lines such as \"zone: paris\"", root.Line)
	}
	var known []string
	f.VisitAll(func(flag *pflag.Flag) { known = append(known, flag.Name) })
	var unknownNames []unknownSetting
	var errs []error
	seen := map[string]bool{}
	for i := 0; i+1 < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		name := strings.ReplaceAll(cli.NormalizeKeyword(key.Value), "_", "-")
		flag := f.Lookup(name)
		switch {
		case name == "config":
			err = errors.New("a configuration file cannot include another one")
		case flag == nil:
			unknownNames = append(unknownNames, unknownSetting{
				source:     fmt.Sprintf("%s, line %d", path, key.Line),
				name:       key.Value,
				suggestion: spelling.Closest(name, known),
			})
			continue
		case seen[name]:
			err = errors.New("appears twice")
		default:
			err = setFlagFromYAML(f, flag, value)
		}
		seen[name] = true
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %s: %w", key.Line, name, err))
		}
	}
	return unknownNames, errors.Join(errs...)
}

// setFlagFromYAML sets a flag that is still unset. An empty or null value is ignored.
func setFlagFromYAML(f *pflag.FlagSet, flag *pflag.Flag, value *yaml.Node) error {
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
	case cli.IsFlagGiven(flag):
		return nil
	}
	// f.Set is avoided because its error would refer to a command-line flag.
	if err := flag.Value.Set(value.Value); err != nil {
		return err
	}
	flag.Changed = true
	return nil
}

// readConfigFile returns the root of the file's only YAML document, or nil for an empty file.
func readConfigFile(path string) (*yaml.Node, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	b, err := io.ReadAll(io.LimitReader(file, maxConfigFileSize+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxConfigFileSize {
		return nil, fmt.Errorf("is larger than %d KiB", maxConfigFileSize>>10)
	}
	text := textfile.YAML(b)
	dec := yaml.NewDecoder(strings.NewReader(text))
	var doc, more yaml.Node
	if err := dec.Decode(&doc); errors.Is(err, io.EOF) || (err == nil && len(doc.Content) == 0) {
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
