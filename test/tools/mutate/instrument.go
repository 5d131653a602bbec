package main

import (
	"bytes"
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
)

// This file rewrites a source file so that it contains all its mutants, each behind a switch. A package is thus
// compiled once, and its test binary runs once for each mutant.

// mutant is one deliberate fault.
type mutant struct {
	position token.Position
	function string
	change   string // such as `a < b → true`
}

// switches is added to each instrumented package. The environment selects the active mutant by its index.
const switches = `package %s

import ("os"; "strconv")

var activeMutant, _ = strconv.Atoi(os.Getenv("ISTHMUS_MUTANT"))

func isMutant(id int) bool { return id == activeMutant }

func mutateCondition[B ~bool](id int, value B) B { return (value || B(isMutant(id))) && !B(isMutant(id+1)) }
`

// instrumenter collects the mutants of one file, and the text that switches them on.
type instrumenter struct {
	files      *token.FileSet
	source     []byte
	function   string // the one that is being read
	firstID    int
	mutants    []mutant
	insertions []insertion
}

type insertion struct {
	offset int
	text   string
}

// instrument returns the source with its mutants, which are numbered from firstID.
func instrument(name string, source []byte, firstID int) ([]byte, []mutant, error) {
	in := instrumenter{files: token.NewFileSet(), source: source, firstID: firstID}
	file, err := parser.ParseFile(in.files, name, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, nil, err
	}

	for _, declaration := range file.Decls {
		if function, ok := declaration.(*ast.FuncDecl); ok && function.Body != nil {
			in.function = function.Name.Name
			ast.PreorderStack(function.Body, nil, in.visit)
		}
	}

	// The sort is stable, because an outer expression that starts at the same offset as an inner one must open first.
	slices.SortStableFunc(in.insertions, func(a, b insertion) int { return cmp.Compare(a.offset, b.offset) })
	var out bytes.Buffer
	copied := 0
	for _, next := range in.insertions {
		out.Write(source[copied:next.offset])
		out.WriteString(next.text)
		copied = next.offset
	}
	out.Write(source[copied:])
	return out.Bytes(), in.mutants, nil
}

func (in *instrumenter) visit(node ast.Node, ancestors []ast.Node) bool {
	switch node := node.(type) {
	case *ast.GenDecl:
		return node.Tok != token.CONST // its expressions must stay constant
	case ast.Stmt:
		if isRemovable(node, ancestors) {
			in.wrap(node, fmt.Sprintf("if !isMutant(%d) { ", in.add(node, "removed")), " }")
		}
	case ast.Expr:
		if isCondition(node, ancestors) {
			in.mutateCondition(node)
		}
	}
	return true
}

// mutateCondition adds mutants in which a condition is always true or always false, and one that moves its boundary.
func (in *instrumenter) mutateCondition(condition ast.Expr) {
	id := in.add(condition, "true")
	in.add(condition, "false")

	closing := ")"
	if comparison, ok := condition.(*ast.BinaryExpr); ok && movedBoundary[comparison.Op] != token.ILLEGAL {
		boundaryID := in.add(condition, movedBoundary[comparison.Op].String())
		closing = fmt.Sprintf(" != (isMutant(%d) && %s == %s))", boundaryID, in.text(comparison.X), in.text(comparison.Y))
	}
	in.wrap(condition, fmt.Sprintf("mutateCondition(%d, ", id), closing)
}

var movedBoundary = map[token.Token]token.Token{token.LSS: token.LEQ, token.LEQ: token.LSS, token.GTR: token.GEQ, token.GEQ: token.GTR}

// isCondition reports whether an expression is a smallest part of a condition: a, b and c < d in `a && !b || c < d`.
func isCondition(e ast.Expr, ancestors []ast.Node) bool {
	if _, isParenthesized := e.(*ast.ParenExpr); isParenthesized || isLogical(e) {
		return false
	}
	if binary, ok := e.(*ast.BinaryExpr); ok && binary.Op.Precedence() == token.EQL.Precedence() {
		return true // a comparison
	}

	switch parent := ancestors[len(ancestors)-1].(type) {
	case *ast.IfStmt:
		return true
	case *ast.CaseClause:
		statement, ok := ancestors[len(ancestors)-3].(*ast.SwitchStmt) // the block of its cases is between them
		return ok && statement.Tag == nil
	default:
		return isLogical(parent)
	}
}

func isLogical(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.BinaryExpr:
		return node.Op == token.LAND || node.Op == token.LOR
	case *ast.UnaryExpr:
		return node.Op == token.NOT
	}
	return false
}

// isRemovable reports whether the function compiles without a statement. Removing a loop's header would only hang.
func isRemovable(statement ast.Stmt, ancestors []ast.Node) bool {
	if len(ancestors) == 0 {
		return false
	}
	switch ancestors[len(ancestors)-1].(type) {
	case *ast.BlockStmt, *ast.CaseClause:
	default:
		return false
	}

	switch statement := statement.(type) {
	case *ast.AssignStmt:
		return statement.Tok != token.DEFINE
	case *ast.ExprStmt, *ast.IncDecStmt:
		return true
	}
	return false
}

// add records a mutant, and returns its number.
func (in *instrumenter) add(node ast.Node, replacement string) int {
	firstLine, _, _ := strings.Cut(in.text(node), "\n")
	in.mutants = append(in.mutants, mutant{in.files.Position(node.Pos()), in.function, firstLine + " → " + replacement})
	return in.firstID + len(in.mutants) - 1
}

func (in *instrumenter) wrap(node ast.Node, before, after string) {
	in.insertions = append(in.insertions, insertion{in.offset(node.Pos()), before})
	// The closing text goes to the front, because an inner expression that ends at the same offset must close first.
	in.insertions = slices.Insert(in.insertions, 0, insertion{in.offset(node.End()), after})
}

func (in *instrumenter) text(node ast.Node) string {
	return string(in.source[in.offset(node.Pos()):in.offset(node.End())])
}

func (in *instrumenter) offset(at token.Pos) int { return in.files.Position(at).Offset }
