package setup

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const referenceAdvice = "a machine file does not carry what " + documentFile + " refers to: " +
	"on each node, put such a file into /etc/flotilla for the group flotilla, and such a variable into flotilla.env"

// referencePattern matches a reference of the configuration document, such as secretFrom: {file: ci.secret}, in flow or
// block style. Its groups are the text before the name, the kind of the reference, and the name.
var referencePattern = regexp.MustCompile(`(?i)(from["']?\s*:\s*\{?\s*["']?(file|env)["']?\s*:\s*["']?)([^\s"',}]+)`)

var commentLine = regexp.MustCompile(`(?m)^\s*#.*$`)

// listReferences returns the names of the files and variables that a document refers to.
func listReferences(document string) (names []string) {
	for _, match := range referencePattern.FindAllStringSubmatch(commentLine.ReplaceAllString(document, ""), -1) {
		names = append(names, match[3])
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// redirectReferences makes a document in dir refer to the copies of files, which are given by the paths of the
// originals. A document may refer to a file that comes with it, such as ca.crt.
func redirectReferences(document, dir string, copies map[string]string) string {
	return referencePattern.ReplaceAllStringFunc(document, func(reference string) string {
		match := referencePattern.FindStringSubmatch(reference)
		path := match[3]
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}

		copyPath, isCopied := copies[path]
		if !isCopied || !strings.EqualFold(match[2], "file") {
			return reference
		}
		return match[1] + filepath.Base(copyPath)
	})
}
