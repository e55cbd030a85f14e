package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

type operator string

const (
	opNegate    operator = "negate"    // the opposite condition
	opCondition operator = "condition" // a guard, or an operand of && or ||, is dropped
	opBoundary  operator = "boundary"  // < for <=, and so on
	opConstant  operator = "constant"  // the next integer, the other boolean, or the next constant of the type
	opDrop      operator = "drop"      // a call, an assignment or a jump is dropped
	opZero      operator = "zero"      // an argument, or a field of a literal, is zero
	opError     operator = "error"     // a plain "if err != nil { return err }" is dropped

	defaultOperators = "negate,condition,boundary,constant,drop,zero"
	allOperators     = defaultOperators + ",error"
)

// finder collects the mutants of one function.
type finder struct {
	pkg      *packages.Package
	file     *ast.File
	source   []byte
	path     string
	function string
	mutants  []*mutant
}

func (f *finder) visit(node ast.Node, stack []ast.Node) bool {
	if len(stack) == 0 {
		return true
	}
	parent := stack[len(stack)-1]
	if f.isExempt(node, parent) {
		return false
	}
	if expr, ok := node.(ast.Expr); ok && f.isConstant(expr) {
		f.mutateConstant(expr, parent)
		return false
	}
	switch node := node.(type) {
	case *ast.IfStmt:
		f.mutateIf(node)
	case *ast.SwitchStmt:
		f.mutateSwitch(node)
	case *ast.ReturnStmt:
		f.mutateReturn(node)
	case *ast.BinaryExpr:
		f.mutateBinary(node)
	case *ast.CallExpr:
		f.mutateCall(node, parent)
		return !f.isErrorText(node)
	case *ast.KeyValueExpr:
		f.zeroValue(node.Value, "field "+f.quote(node.Key))
	case ast.Stmt:
		if f.isDroppable(node, parent) {
			f.add(opDrop, node, "drop "+f.quote(node), "if !_mutantIsOn(#) { ", " }")
		}
	}
	return true
}

func (f *finder) mutateIf(stmt *ast.IfStmt) {
	if f.isPropagation(stmt) {
		f.forceCondition(opError, stmt.Cond, false)
		return
	}
	if f.isReporting(stmt) {
		return
	}
	f.negateCondition(stmt.Cond)
	// Without its guard, an early exit never happens, and any other block always runs.
	isExit := endsWithJump(stmt.Body)
	f.forceCondition(opCondition, stmt.Cond, !isExit)
	if stmt.Else != nil {
		f.forceCondition(opCondition, stmt.Cond, isExit)
	}
}

func endsWithJump(block *ast.BlockStmt) bool {
	if len(block.List) == 0 {
		return false
	}
	switch block.List[len(block.List)-1].(type) {
	case *ast.ReturnStmt, *ast.BranchStmt:
		return true
	}
	return false
}

func (f *finder) mutateSwitch(stmt *ast.SwitchStmt) {
	if stmt.Tag != nil {
		return
	}
	for _, item := range stmt.Body.List {
		clause := item.(*ast.CaseClause)
		for _, condition := range clause.List {
			if f.returnsError(condition, clause.Body) {
				f.forceCondition(opError, condition, false)
				continue
			}
			f.negateCondition(condition)
			f.forceCondition(opCondition, condition, false)
		}
	}
}

func (f *finder) mutateReturn(stmt *ast.ReturnStmt) {
	for _, result := range stmt.Results {
		if f.typeName(result) == "bool" && !f.isConstant(result) {
			f.negateCondition(result)
		}
	}
}

func (f *finder) negateCondition(condition ast.Expr) {
	f.add(opNegate, condition, "negate "+f.quote(condition), "_mutantNegate(#, ", ")")
}

func (f *finder) forceCondition(op operator, condition ast.Expr, value bool) {
	change := fmt.Sprintf("%s -> %t", f.quote(condition), value)
	f.add(op, condition, change, fmt.Sprintf("_mutantSwap(#, %t, ", value), ")")
}

func (f *finder) mutateBinary(expr *ast.BinaryExpr) {
	switch expr.Op {
	case token.LAND, token.LOR:
		for _, operand := range []ast.Expr{expr.X, expr.Y} {
			if chain, ok := operand.(*ast.BinaryExpr); !ok || chain.Op != expr.Op {
				f.forceCondition(opCondition, operand, expr.Op == token.LAND)
			}
		}
	case token.LSS:
		f.moveBoundary(expr, token.LEQ, "_mutantLess(#, false, ")
	case token.LEQ:
		f.moveBoundary(expr, token.LSS, "_mutantLess(#, true, ")
	case token.GTR:
		f.moveBoundary(expr, token.GEQ, "_mutantGreater(#, false, ")
	case token.GEQ:
		f.moveBoundary(expr, token.GTR, "_mutantGreater(#, true, ")
	}
}

func (f *finder) moveBoundary(expr *ast.BinaryExpr, other token.Token, prefix string) {
	m := f.add(opBoundary, expr, f.quote(expr)+" -> "+other.String(), prefix, ")")
	m.wrapper.commaStart = f.offset(expr.OpPos)
	m.wrapper.commaEnd = m.wrapper.commaStart + len(expr.Op.String())
}

func (f *finder) mutateCall(call *ast.CallExpr, parent ast.Node) {
	if !f.pkg.TypesInfo.Types[call.Fun].IsValue() {
		return // a conversion or a built-in function
	}
	if statementCall(parent) == nil && f.typeName(call) == "error" {
		f.add(opDrop, call, f.quote(call)+" -> nil", "_mutantCall(#, func() error { return ", " })")
	}
	if f.isErrorText(call) {
		return
	}
	for _, arg := range call.Args {
		f.zeroValue(arg, f.quote(arg)+" in "+f.quote(call.Fun))
	}
}

// zeroValue leaves out pointers, interfaces and functions, since any test notices the panic from a nil.
func (f *finder) zeroValue(expr ast.Expr, description string) {
	if f.isConstant(expr) || f.pkg.TypesInfo.Types[expr].IsNil() {
		return
	}
	if literal, ok := expr.(*ast.CompositeLit); ok && (literal.Type == nil || len(literal.Elts) == 0) {
		return
	}
	switch f.pkg.TypesInfo.TypeOf(expr).Underlying().(type) {
	case *types.Basic, *types.Slice, *types.Map, *types.Struct, *types.Array:
		f.add(opZero, expr, "zero "+description, "_mutantZero(#, ", ")")
	}
}

func (f *finder) mutateConstant(expr ast.Expr, parent ast.Node) {
	typeName := types.TypeString(types.Default(f.pkg.TypesInfo.TypeOf(expr)), f.qualify)
	for _, other := range f.findNeighbours(expr) {
		if !f.isValid(typeName+"("+other+")", expr.Pos()) {
			continue // out of range, or the file cannot name the type
		}
		change := fmt.Sprintf("%s -> %s in %s", f.quote(expr), other, f.quote(parent))
		f.add(opConstant, expr, change, fmt.Sprintf("_mutantSwap[%s](#, %s, ", typeName, other), ")")
	}
}

// findNeighbours returns the source of the values that could be mistaken for a constant.
func (f *finder) findNeighbours(expr ast.Expr) []string {
	typed := f.pkg.TypesInfo.Types[expr]
	if typed.Value.Kind() == constant.Bool {
		return []string{fmt.Sprint(!constant.BoolVal(typed.Value))}
	}
	if named, ok := types.Unalias(typed.Type).(*types.Named); ok {
		return f.findNextConstant(named, typed.Value)
	}
	if typed.Value.Kind() != constant.Int {
		return nil
	}
	one := constant.MakeInt64(1)
	neighbours := []string{constant.BinaryOp(typed.Value, token.ADD, one).ExactString()}
	if constant.Sign(typed.Value) != 0 {
		neighbours = append(neighbours, constant.BinaryOp(typed.Value, token.SUB, one).ExactString())
	}
	return neighbours
}

// findNextConstant returns the constant of an enumeration that is declared after value, or before the last one.
func (f *finder) findNextConstant(enum *types.Named, value constant.Value) []string {
	home := enum.Obj().Pkg()
	if home.Path() == "time" {
		return nil
	}
	var members []*types.Const
	for _, name := range home.Scope().Names() {
		if member, ok := home.Scope().Lookup(name).(*types.Const); ok && types.Identical(member.Type(), enum) {
			members = append(members, member)
		}
	}
	slices.SortStableFunc(members, func(a, b *types.Const) int {
		return cmp.Compare(f.pkg.Fset.Position(a.Pos()).Line, f.pkg.Fset.Position(b.Pos()).Line)
	})
	i := slices.IndexFunc(members, func(c *types.Const) bool { return constant.Compare(c.Val(), token.EQL, value) })
	if i < 0 || len(members) == 1 {
		return nil
	}
	members = slices.Delete(members, i, i+1)
	next := members[min(i, len(members)-1)]
	return []string{strings.TrimPrefix(f.qualify(home)+"."+next.Name(), ".")}
}

// qualify returns the name of a package in the current file.
func (f *finder) qualify(pkg *types.Package) string {
	if pkg == f.pkg.Types {
		return ""
	}
	for _, spec := range f.file.Imports {
		if name := f.pkg.TypesInfo.PkgNameOf(spec); name != nil && name.Imported() == pkg {
			return name.Name()
		}
	}
	return pkg.Name()
}

func (f *finder) isValid(expr string, pos token.Pos) bool {
	_, err := types.Eval(f.pkg.Fset, f.pkg.Types, pos, expr)
	return err == nil
}

func (f *finder) isConstant(expr ast.Expr) bool { return f.pkg.TypesInfo.Types[expr].Value != nil }

func (f *finder) typeName(expr ast.Expr) string { return fmt.Sprint(f.pkg.TypesInfo.TypeOf(expr)) }

func (f *finder) offset(pos token.Pos) int { return f.pkg.Fset.Position(pos).Offset }

// quote returns the start of a node's source, on one line.
func (f *finder) quote(node ast.Node) string {
	words := strings.Fields(string(f.source[f.offset(node.Pos()):f.offset(node.End())]))
	return fmt.Sprintf("`%.70s`", strings.Join(words, " "))
}

func (f *finder) add(op operator, node ast.Node, change, prefix, suffix string) *mutant {
	m := &mutant{
		path:     f.path,
		line:     f.pkg.Fset.Position(node.Pos()).Line,
		function: f.function,
		operator: op,
		change:   change,
		wrapper:  wrapper{start: f.offset(node.Pos()), end: f.offset(node.End()), prefix: prefix, suffix: suffix},
		verdict:  pending,
	}
	f.mutants = append(f.mutants, m)
	return m
}
