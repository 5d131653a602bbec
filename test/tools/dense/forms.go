package main

import (
	"go/ast"
	"go/token"
	"slices"
)

// maxMixedOperands is how many operands a condition with both && and || may have before its parts need names.
const maxMixedOperands = 3

// finding is one dense form.
type finding struct {
	node   ast.Node
	remedy string
}

func findDenseForms(file *ast.File) (found []finding) {
	report := func(node ast.Node, isDense bool, remedy string) {
		if isDense {
			found = append(found, finding{node, remedy})
		}
	}
	const ownLine = "a side effect is hidden in the header: put it on its own line"
	partOfCondition := map[ast.Expr]bool{}
	ast.Inspect(file, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.IfStmt:
			report(n, isSideEffect(n.Init), ownLine)
		case *ast.SwitchStmt:
			report(n, isSideEffect(n.Init), ownLine)
		case *ast.AssignStmt:
			report(n, joinsAssignments(n), "several assignments share a statement: write one for each")
		case *ast.IndexExpr:
			report(n, isMapOfBool(n.X), "a map[bool] stands in for a branch: write an if")
		case *ast.BinaryExpr:
			if !partOfCondition[n] {
				operators := logicalOperators(n, partOfCondition)
				isMixed := slices.Contains(operators, token.LAND) && slices.Contains(operators, token.LOR)
				report(n, isMixed && len(operators)+1 > maxMixedOperands, "a long condition mixes && and ||: name its parts")
			}
		}
		return true
	})
	return found
}

// isSideEffect reports whether the header of an if or a switch does more than declare variables, or get an error to check.
func isSideEffect(init ast.Stmt) bool {
	assignment, isAssignment := init.(*ast.AssignStmt)
	if !isAssignment {
		return init != nil
	}
	last, isName := assignment.Lhs[len(assignment.Lhs)-1].(*ast.Ident)
	getsError := isName && last.Name == "err" && len(assignment.Rhs) == 1
	return assignment.Tok != token.DEFINE && !getsError
}

// joinsAssignments reports whether a statement changes several variables, and calls a function for one of them.
// Swaps and plain pairs of values are easy to read.
func joinsAssignments(n *ast.AssignStmt) bool {
	return n.Tok == token.ASSIGN && len(n.Rhs) > 1 && slices.ContainsFunc(n.Rhs, func(value ast.Expr) bool {
		_, isCall := value.(*ast.CallExpr)
		return isCall
	})
}

func isMapOfBool(e ast.Expr) bool {
	literal, isLiteral := ast.Unparen(e).(*ast.CompositeLit)
	if !isLiteral {
		return false
	}
	mapType, isMap := literal.Type.(*ast.MapType)
	if !isMap {
		return false
	}
	key, isName := mapType.Key.(*ast.Ident)
	return isName && key.Name == "bool"
}

// logicalOperators returns the && and || of a condition, and adds the expressions that they form to seen.
func logicalOperators(e ast.Expr, seen map[ast.Expr]bool) []token.Token {
	n, isBinary := ast.Unparen(e).(*ast.BinaryExpr)
	if !isBinary || n.Op != token.LAND && n.Op != token.LOR {
		return nil
	}
	seen[n] = true
	return slices.Concat(logicalOperators(n.X, seen), []token.Token{n.Op}, logicalOperators(n.Y, seen))
}
