package outcome

import (
	"errors"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"syscall"
)

var (
	// wordPattern matches what could be a name, without the punctuation that follows it.
	wordPattern = regexp.MustCompile(`\w(?:[\w.:@/+-]*\w)?`)
	// privatePattern matches a word that has a path, an address or a part of a digest.
	privatePattern = regexp.MustCompile(`[/@]|[0-9a-f]{12}`)
)

// DescribeError returns message, which the client got for err, without paths, digests and the given names of
// repositories, tags and accounts. Of the causes of err it adds only the operating system's error.
func DescribeError(message string, err error, names ...string) string {
	var private []string
	for _, name := range names {
		private = append(private, wordPattern.FindAllString(strings.ReplaceAll(name, "/", " "), -1)...)
	}
	isPrivate := func(word string) bool { return slices.Contains(private, word) }
	reason := wordPattern.ReplaceAllStringFunc(message, func(word string) string {
		if privatePattern.MatchString(word) || isPrivate(word) || slices.ContainsFunc(strings.Split(word, ":"), isPrivate) {
			return "[name]"
		}
		return word
	})
	errno, isSystemError := errors.AsType[syscall.Errno](err)
	if !isSystemError {
		return reason
	}
	if failed, isFileError := errors.AsType[*fs.PathError](err); isFileError {
		return reason + " (" + failed.Op + ": " + errno.Error() + ")"
	}
	return reason + " (" + errno.Error() + ")"
}
