package requests

import "sync"

// A retry costs as much as five requests earn. A service can save for 100 retries, and starts with that.
const retryCost, maxSpent = 5, 500

// budgets keeps the retries of each service within 20 % of its requests.
type budgets struct {
	mu    sync.Mutex
	spent map[string]int
}

func (b *budgets) earn(service string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spent[service] > 1 {
		b.spent[service]--
	} else {
		delete(b.spent, service)
	}
}

func (b *budgets) spend(service string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spent[service]+retryCost > maxSpent {
		return false
	}
	b.spent[service] += retryCost
	return true
}
