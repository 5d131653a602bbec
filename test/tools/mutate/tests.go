package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// noMutant is the number of no mutant. Those of a package start at 1.
const noMutant = 0

// testedPackage builds and runs the tests of one package. It never changes the package's files.
type testedPackage struct {
	dir     string
	scratch string // a directory for the changed sources and the test binary

	// The results of timeTests.
	quickTests string        // a pattern for -test.run
	timeout    time.Duration // after which a mutant counts as caught, because it loops or blocks

	timeouts atomic.Int64 // how many mutants were caught that way. An overloaded machine would inflate it
}

// testMutants returns how many mutants the files have, and those that the tests miss.
func (p *testedPackage) testMutants(files []string) (count int, missed []mutant, err error) {
	sources := map[string][]byte{filepath.Join(p.dir, "mutants.go"): fmt.Appendf(nil, switches, filepath.Base(p.dir))}
	var mutants []mutant
	for _, name := range files {
		source, err := os.ReadFile(name)
		if err != nil {
			return 0, nil, err
		}
		instrumented, found, err := instrument(name, source, len(mutants)+1)
		if err != nil {
			return 0, nil, err
		}
		sources[name] = instrumented
		mutants = append(mutants, found...)
	}
	if err := p.build(sources); err != nil {
		return 0, nil, err
	}

	if err := p.timeTests(); err != nil {
		return 0, nil, err
	}

	survives := make([]bool, len(mutants))
	var running errgroup.Group
	running.SetLimit(runtime.GOMAXPROCS(0))
	for i := range mutants {
		running.Go(func() error {
			survives[i] = p.survives(i + 1)
			return nil
		})
	}
	_ = running.Wait() // no goroutine returns an error

	for i, m := range mutants {
		if survives[i] {
			missed = append(missed, m)
		}
	}
	return len(mutants), missed, nil
}

// testFaults returns how many lines of faults.txt are for the files, and those that the tests miss.
func (p *testedPackage) testFaults(files []string) (count int, missed []mutant, err error) {
	for line := range strings.Lines(faults) {
		name, change, _ := strings.Cut(strings.TrimSpace(line), ": ")
		if !slices.Contains(files, name) {
			continue
		}
		source, err := os.ReadFile(name)
		if err != nil {
			return 0, nil, err
		}
		before, after, _ := strings.Cut(change, " → ")
		if strings.Count(string(source), before) != 1 {
			return 0, nil, fmt.Errorf("%s does not contain %q exactly once: update test/tools/mutate/faults.txt", name, before)
		}

		if err := p.build(map[string][]byte{name: []byte(strings.Replace(string(source), before, after, 1))}); err != nil {
			return 0, nil, err
		}
		count++
		if p.survives(noMutant) {
			m := mutant{function: "in faults.txt", change: change}
			m.position.Filename = name
			missed = append(missed, m)
		}
	}
	return count, missed, nil
}

// build compiles the test binary, with sources instead of the files of those names.
func (p *testedPackage) build(sources map[string][]byte) error {
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for name, source := range sources {
		overlay.Replace[name] = filepath.Join(p.scratch, filepath.Base(name))
		if err := os.WriteFile(overlay.Replace[name], source, 0o600); err != nil {
			return err
		}
	}
	overlayFile := filepath.Join(p.scratch, "overlay.json")
	text, _ := json.Marshal(overlay) // strings always encode
	if err := os.WriteFile(overlayFile, text, 0o600); err != nil {
		return err
	}

	out, err := exec.Command("go", "test", "-c", "-vet=off", "-overlay", overlayFile, "-o", p.binary(), "./"+p.dir).CombinedOutput()
	if err != nil {
		return fmt.Errorf("compiling the mutants of %s: %w\n%s", p.dir, err, out)
	}
	return nil
}

func (p *testedPackage) binary() string { return filepath.Join(p.scratch, "tests") }

// passedTest matches the result of a test or subtest, with the name of the top-level test and the seconds.
var passedTest = regexp.MustCompile(`(?m)^ *--- PASS: (\w+)\S* \(([\d.]+)s\)$`)

// findQuickTests returns the tests that take less than a tenth of a second. The time of a test omits its parallel subtests.
func findQuickTests(out []byte) []string {
	var all, slow []string
	for _, match := range passedTest.FindAllStringSubmatch(string(out), -1) {
		name, seconds := match[1], match[2]
		all = append(all, name)
		if !strings.HasPrefix(seconds, "0.0") {
			slow = append(slow, name)
		}
	}
	return slices.DeleteFunc(slices.Compact(all), func(name string) bool { return slices.Contains(slow, name) })
}

// timeTests runs the tests without a mutant, to find the quick ones and the timeout.
func (p *testedPackage) timeTests() error {
	began := time.Now()
	p.timeout = 10 * time.Minute
	out, err := p.run(noMutant, "-test.v")
	if err != nil {
		return fmt.Errorf("the tests of %s fail without a mutant: %w\n%s", p.dir, err, out)
	}
	p.timeout = 5*time.Since(began) + 5*time.Second

	p.quickTests = "^(" + strings.Join(findQuickTests(out), "|") + ")$"

	if !p.survives(noMutant) { // or every mutant would count as caught
		return fmt.Errorf("the tests of %s fail if the quick ones run by themselves: make them independent of each other", p.dir)
	}
	return nil
}

// survives reports whether all short tests pass with a mutant. The quick ones run first, because they catch most.
func (p *testedPackage) survives(id int) bool {
	if _, err := p.run(id, "-test.run="+p.quickTests); err != nil {
		return false
	}
	_, err := p.run(id, "-test.skip="+p.quickTests)
	return err == nil
}

// run runs the short tests with one mutant.
func (p *testedPackage) run(id int, flag string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), p.timeout)
	defer cancel()

	// Parallel tests mostly wait for the real clock, so more of them can run than there are cores.
	tests := exec.CommandContext(ctx, p.binary(), "-test.short", "-test.failfast", "-test.parallel=8", flag)
	// A property test that fails would otherwise shrink its input for 30 s, and save it in the package's directory.
	tests.Env = append(os.Environ(), "ISTHMUS_MUTANT="+strconv.Itoa(id), "RAPID_SEED=1", "RAPID_SHRINKTIME=0s", "RAPID_NOFAILFILE=true")
	tests.Dir = p.dir
	out, err := tests.CombinedOutput()
	if ctx.Err() != nil {
		p.timeouts.Add(1)
	}
	return out, err
}
