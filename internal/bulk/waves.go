package bulk

// Waves sorts items into groups, without duplicates, so that each item is in a later group than the items that it needs. Those of
// one group can be stored at once. needs may name items that are not listed. A cycle is cut where it closes.
func Waves[T comparable](items []T, needs func(T) []T) (waves [][]T) {
	const unvisited, visiting = -2, -1
	waveOf := make(map[T]int, len(items))
	for _, item := range items {
		waveOf[item] = unvisited
	}

	var place func(T) int
	place = func(item T) int {
		wave, isListed := waveOf[item]
		if !isListed {
			return -1
		}
		if wave != unvisited {
			return wave
		}

		waveOf[item] = visiting
		wave = 0
		for _, needed := range needs(item) {
			wave = max(wave, place(needed)+1)
		}
		waveOf[item] = wave

		if wave == len(waves) {
			waves = append(waves, nil)
		}
		waves[wave] = append(waves[wave], item)
		return wave
	}

	for _, item := range items {
		place(item)
	}
	return waves
}
