// Package house tests the structure of the module: its imports, its pinned dependencies, and the pages that introduce
// its packages.
//
// The tests open every source file, so any edit repeats them. They import nothing of the product, and take seconds.
package house
