package sitelist

import (
	"slices"
	"strings"
	"testing"
)

func TestEachRuleOfAnIdentityDecidesAlone(t *testing.T) {
	const url = "https://registry.example/"
	repeat := func(text string, n int) []string { return slices.Repeat([]string{text}, n) }
	longestKey := strings.Repeat("k", maxKeyLength)
	largest := Identity{
		Names:       repeat("registry.example", MaxNames),
		URL:         url + strings.Repeat("p", maxURLLength-len(url)),
		CA:          strings.Repeat("c", maxCABytes),
		BundleKeys:  repeat(longestKey, MaxKeys),
		RetiredKeys: repeat(longestKey, MaxKeys),
	}
	for name, row := range map[string]struct {
		identity Identity
		isValid  bool
	}{
		"an empty one":           {Identity{}, true},
		"the largest":            {largest, true},
		"plain HTTP":             {Identity{URL: "http://registry.example"}, true},
		"too many names":         {Identity{Names: repeat("registry.example", MaxNames+1)}, false},
		"a name without a dot":   {Identity{Names: []string{"registry"}}, false},
		"too large a CA":         {Identity{CA: largest.CA + "c"}, false},
		"too many keys":          {Identity{BundleKeys: repeat("k", MaxKeys+1)}, false},
		"too many retired keys":  {Identity{RetiredKeys: repeat("k", MaxKeys+1)}, false},
		"too long a key":         {Identity{BundleKeys: []string{longestKey + "k"}}, false},
		"too long a retired key": {Identity{RetiredKeys: []string{longestKey + "k"}}, false},
		"too long a URL":         {Identity{URL: largest.URL + "p"}, false},
		"a malformed URL":        {Identity{URL: "https://%"}, false},
		"no host":                {Identity{URL: "https://:5000"}, false},
		"another scheme":         {Identity{URL: "ftp://registry.example"}, false},
		"a scheme in capitals":   {Identity{URL: "HTTP://registry.example"}, false},
		"a password":             {Identity{URL: "https://user:password@registry.example"}, false},
		"a query":                {Identity{URL: url + "?a"}, false},
		"a fragment":             {Identity{URL: url + "#a"}, false},
	} {
		if err := row.identity.Check(); (err == nil) != row.isValid {
			t.Errorf("%s: the check gives %v; want it valid: %t", name, err, row.isValid)
		}
	}
}
