package servecmd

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

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// maxConfigFileSize bounds a configuration file. A file with every setting has about 4 KiB.
const maxConfigFileSize = 1 << 20

// loadSettings fills in a node's flags from the environment and the configuration file. The command line
// takes precedence over the environment, and the environment over the file. It returns the names that match
// no setting. Unknown names do not stop a node, because the file may be written for a later version.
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
type unknownSetting struct{ source, name, suggestion string }

func (u unknownSetting) String() string {
	text := fmt.Sprintf("%s: unknown setting %.60q", u.source, u.name)
	if u.suggestion != "" {
		text += "; did you mean " + u.suggestion + "?"
	}
	return text
}

// kubernetesServiceVar matches the variables that Kubernetes injects for services whose names start
// with flotilla.
var kubernetesServiceVar = regexp.MustCompile(`^FLOTILLA_(.+_)?(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT(_[0-9]+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)=`)

// findUnknownEnvVars returns the FLOTILLA_ variables that no command reads.
func findUnknownEnvVars(f *pflag.FlagSet, environ []string) (unknownNames []unknownSetting) {
	const prefix = "FLOTILLA_" // removed before comparing names, or all of them would look similar
	known := []string{"SERVER", "CA"}
	f.VisitAll(func(flag *pflag.Flag) { known = append(known, strings.TrimPrefix(cli.EnvVarName(flag.Name), prefix)) })
	for _, variable := range environ {
		name, _, _ := strings.Cut(variable, "=")
		short, ours := strings.CutPrefix(name, prefix)
		if !ours || kubernetesServiceVar.MatchString(variable) || slices.Contains(known, short) {
			continue
		}
		meant := cli.ClosestName(short, known)
		if meant != "" {
			meant = prefix + meant
		}
		unknownNames = append(unknownNames, unknownSetting{"environment", name, meant})
	}
	return unknownNames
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
			unknownNames = append(unknownNames, unknownSetting{fmt.Sprintf("%s, line %d", path, key.Line), key.Value, cli.ClosestName(name, known)})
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
