package commands

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

var (
	programName = regexp.MustCompile("(?:^|[\\s\"`(>])flotilla ")
	quotedValue = regexp.MustCompile(` '[^'\n]*'`)
	adviceEnd   = regexp.MustCompile("[,.:](\\s|$)|[;\n\x00\"`()<>|#]| (and|or) [^-]| takes ")
	commandWord = regexp.MustCompile(`^[a-z][a-z-]*$`)
	flagWord    = regexp.MustCompile(`^(--?)([a-z][a-z0-9-]*)`)
)

// proseWords follow the name of the program or of a group of commands in sentences that advise nothing.
const proseWords = "adds admin command commands configuration does guesses mesh node on process reads that"

// findAdvice returns what follows each "flotilla" in text, up to the end of its clause.
func findAdvice(text string) (lines []string) {
	for _, rest := range programName.Split(text, -1)[1:] {
		rest = quotedValue.ReplaceAllString(rest, " VALUE")
		lines = append(lines, adviceEnd.Split(rest, 2)[0])
	}
	return lines
}

// checkAdvice returns an error if line names a subcommand or a flag that does not exist below c, or if it has only switches
// for a command that needs an argument.
func checkAdvice(c *cobra.Command, line string) error {
	words := strings.Fields(line)
	for len(words) > 0 && c.HasSubCommands() && !flagWord.MatchString(words[0]) {
		name := words[0]
		if !commandWord.MatchString(name) || slices.Contains(strings.Fields(proseWords), name) {
			return nil
		}
		at := slices.IndexFunc(c.Commands(), func(sub *cobra.Command) bool { return sub.Name() == name })
		if at < 0 {
			return fmt.Errorf("%s has no command %q", c.CommandPath(), name)
		}
		c = c.Commands()[at]
		words = words[1:]
	}
	c.InitDefaultHelpFlag()
	switches := 0 // flags that take no value
	for _, word := range words {
		match := flagWord.FindStringSubmatch(word)
		if match == nil {
			continue
		}
		flag := c.Flag(match[2])
		if match[1] == "-" {
			flag = c.Flags().ShorthandLookup(match[2][:1])
		}
		if flag == nil {
			return fmt.Errorf("%s has no flag %s", c.CommandPath(), match[0])
		}
		if flag.NoOptDefVal != "" {
			switches++
		}
	}
	hasOnlySwitches := switches > 0 && switches == len(words)
	if hasOnlySwitches && !slices.Contains(words, "--help") {
		return c.ValidateArgs(nil)
	}
	return nil
}

// joinLiterals returns the text of an expression, with a placeholder for each part that is computed.
func joinLiterals(node ast.Node) string {
	switch node := node.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(node.Value) // a number has no text
		return text
	case *ast.BinaryExpr:
		if node.Op == token.ADD {
			return joinLiterals(node.X) + joinLiterals(node.Y)
		}
	case *ast.CallExpr:
		function, isQualified := node.Fun.(*ast.SelectorExpr)
		if isQualified && function.Sel.Name == "FormatCommand" {
			return "flotilla " + joinLiterals(node.Args[1])
		}
		if isQualified && strings.HasPrefix(function.Sel.Name, "Sprint") {
			return joinLiterals(node.Args[0])
		}
	}
	return "VALUE"
}

// readAdvice returns the command lines in a page template, or in the strings of a Go file that is no test.
func readAdvice(path string) (lines []string, _ error) {
	if filepath.Ext(path) == ".html" {
		text, err := os.ReadFile(path)
		return findAdvice(string(text)), err
	}
	if filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
		return nil, nil
	}
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	for node := range ast.Preorder(file) {
		lines = append(lines, findAdvice(joinLiterals(node))...)
	}
	slices.Sort(lines)
	return slices.Compact(lines), nil
}

func TestAdvisedCommandsAndFlagsExist(t *testing.T) {
	t.Parallel()
	root := Root()
	count := 0
	checkFile := func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		lines, err := readAdvice(path)
		for _, line := range lines {
			if err := checkAdvice(root, line); err != nil {
				t.Errorf("%s: %q: %v; if it is no advice, see proseWords", path, "flotilla "+line, err)
			}
		}
		count += len(lines)
		return err
	}
	for _, folder := range []string{"api", "cmd/flotilla", "internal", "mesh", "metadata", "node"} {
		if err := filepath.WalkDir(filepath.Join("../../../..", folder), checkFile); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("checked %d command lines", count)
	if count < 500 {
		t.Error("the search misses most command lines")
	}
}

func TestWrongAdviceIsFound(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		"see flotilla sites", "run `flotilla edge delete NAME`", "<code>flotilla apply -x FILE</code>",
		"run flotilla sync set %s --semver '>=1, <2' with --latest", "flotilla settings --copies=2",
		"use flotilla user remove --yes", "(flotilla mirror config --remove takes this part back)",
	} {
		if checkAdvice(Root(), findAdvice(text)[0]) == nil {
			t.Errorf("%q passes", text)
		}
	}
}
