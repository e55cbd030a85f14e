package cli

import "github.com/spf13/pflag"

// aliasValue is the value of a flag that is another name of target.
type aliasValue struct{ target *pflag.Flag }

// Set implements pflag.Value.
func (a aliasValue) Set(text string) error {
	a.target.Changed = true
	return a.target.Value.Set(text)
}

// String implements pflag.Value.
func (a aliasValue) String() string { return a.target.Value.String() }

// Type implements pflag.Value.
func (a aliasValue) Type() string { return a.target.Value.Type() }

// AddFlagAlias adds another name for a flag that takes a value. The help lists both, so that the reader
// of a script finds either name there.
func AddFlagAlias(f *pflag.FlagSet, alias, name string) {
	f.Var(aliasValue{f.Lookup(name)}, alias, "same as --"+name)
	f.Lookup(alias).DefValue = ""
}

// IsFlagGiven reports whether a flag was set under any of its names.
func IsFlagGiven(flag *pflag.Flag) bool {
	if alias, ok := flag.Value.(aliasValue); ok {
		return alias.target.Changed
	}
	return flag.Changed
}
