// Package work bounds the mirror's background work and its caches, and keeps it from doing the same work twice.
//
//	group.go    Group owns the goroutines; Tasks starts one for each key
//	flights.go  Flights shares one lookup among concurrent callers
//	cache.go    Cache keeps results until they expire
package work
