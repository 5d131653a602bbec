// Command mutate measures how well packages test their own rules:
//
//	go run ./test/tools/mutate PACKAGE_OR_FILE...
//
// It makes one fault at a time, and runs the short tests of that package. A condition becomes always true or always
// false, a comparison moves its boundary, or an assignment or a call is removed. faults.txt adds chosen faults.
//
// It prints each mutant that the tests miss, unless survivors.txt says why that is harmless. It fails if there is such a
// mutant, or if the tests catch less than 90 % of all. Run it in the repository's root.
//
// Gremlins 0.6 cannot do this: it skips the conditions of a switch, which hold most of our rules, never drops a part of a
// condition, and counts a mutant that does not compile as caught.
package main

import (
	_ "embed"
	"errors"
	"fmt"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// minScore is the percentage of mutants that the tests must catch.
const minScore = 90

var (
	//go:embed faults.txt
	faults string
	//go:embed survivors.txt
	survivors string
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("mutate: ")
	byDir, err := listFiles(os.Args[1:])
	if err != nil {
		log.Fatal(err)
	}

	total := score{excused: excusedSurvivors(survivors)}
	for _, dir := range slices.Sorted(maps.Keys(byDir)) {
		if err := total.addPackage(dir, byDir[dir]); err != nil {
			log.Fatal(err)
		}
	}

	percent := 100 * float64(total.caught) / float64(total.mutants)
	fmt.Printf("all: caught %d of %d mutants (%.1f %%)\n", total.caught, total.mutants, percent)
	switch {
	case total.unexplained > 0:
		log.Fatal("for each mutant above, test its rule, delete the code, or explain it in test/tools/mutate/survivors.txt")
	case percent < minScore:
		log.Fatalf("the tests catch less than %d %% of the mutants: test more of those in test/tools/mutate/survivors.txt", minScore)
	}
}

// listFiles returns the files to mutate, by directory.
func listFiles(args []string) (map[string][]string, error) {
	byDir := map[string][]string{}
	for _, arg := range args {
		pattern := filepath.Clean(arg)
		if filepath.Ext(arg) != ".go" {
			pattern = filepath.Join(arg, "*.go")
		}
		names, _ := filepath.Glob(pattern) // an invalid pattern matches nothing
		names = slices.DeleteFunc(names, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
		if len(names) == 0 {
			return nil, fmt.Errorf("%s has no Go source: name a package's directory or a file, from the repository's root", arg)
		}

		dir := filepath.Dir(names[0])
		byDir[dir] = append(byDir[dir], names...)
	}
	if len(byDir) == 0 {
		return nil, errors.New("usage: mutate PACKAGE_OR_FILE [MORE]")
	}
	return byDir, nil
}

// score counts the mutants of all packages.
type score struct {
	excused                      map[string]int // how many more survivors with each description are harmless
	mutants, caught, unexplained int
}

// excusedSurvivors counts the lines of survivors.txt. They have no line numbers, so that edits elsewhere keep them valid.
func excusedSurvivors(text string) map[string]int {
	excused := map[string]int{}
	for line := range strings.Lines(text) {
		excused[strings.TrimSpace(line)]++
	}
	return excused
}

// addPackage tests the mutants of some files of one package, and prints the result.
func (s *score) addPackage(dir string, files []string) error {
	scratch, err := os.MkdirTemp("", "mutate")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(scratch) }()

	p := testedPackage{dir: dir, scratch: scratch}
	mutants, missed, err := p.testMutants(files)
	if err != nil {
		return err
	}
	chosen, missedChosen, err := p.testFaults(files)
	if err != nil {
		return err
	}
	mutants += chosen
	missed = append(missed, missedChosen...)

	for _, m := range missed {
		description := fmt.Sprintf("%s %s: %s", m.position.Filename, m.function, m.change)
		s.excused[description]--
		if s.excused[description] < 0 {
			s.unexplained++
			fmt.Printf("line %d of %s\n", m.position.Line, description)
		}
	}

	s.mutants += mutants
	s.caught += mutants - len(missed)
	fmt.Printf("%s: caught %d of %d mutants, %d by a timeout\n", dir, mutants-len(missed), mutants, p.timeouts.Load())
	return nil
}
