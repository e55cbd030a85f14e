package textfile

import (
	"unicode"
	"unicode/utf8"
)

// IsPrint is like unicode.IsPrint, but also accepts the code points that Unicode has not assigned yet. Each version of Go
// knows more characters, and a node must read what a node of another build has stored. Use it to validate stored text.
func IsPrint(r rune) bool {
	return IsGraphic(r) && (r == ' ' || !unicode.Is(unicode.Zs, r))
}

// IsGraphic is like IsPrint, but accepts all kinds of spaces, as unicode.IsGraphic does.
func IsGraphic(r rune) bool {
	if r < utf8.RuneSelf {
		return unicode.IsGraphic(r)
	}
	return utf8.ValidRune(r) && !unicode.In(r, unicode.Cc, unicode.Cf, unicode.Co, unicode.Zl, unicode.Zp, unicode.Noncharacter_Code_Point)
}
