// Package newest decides which tags a selector with --newest keeps, for the pins of sites and for syncs.
package newest
