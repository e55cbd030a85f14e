package main

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"

	"golang.org/x/tools/go/types/typeutil"
)

// These patterns match the full name of a function, except for counterCall, which matches its source.
var (
	reportingCall = regexp.MustCompile(`^\(?\*?log(/slog)?\.|/loglimit\.|/go-hclog\.|/prometheus\.`)
	counterCall   = regexp.MustCompile(`(?i)\b(counters|metrics|stats)(\(\))?\..*\b(Add|Inc|Observe)$`)
	errorTextCall = regexp.MustCompile(`^errors\.New$|\.Errorf$|oci\.Error\)\.Because$`)
	// Half of a lock always crashes or hangs, and a released timer cannot be observed.
	undroppableCall = regexp.MustCompile(`Mutex\)\.R?(Lock|Unlock)$|^\(\*time\.(Timer|Ticker)\)\.Stop$|^panic$`)
)

// isExempt reports whether a node and all below it get no mutants.
func (f *finder) isExempt(node, parent ast.Node) bool {
	switch parent := parent.(type) {
	case *ast.IfStmt:
		if node != parent.Init && node != parent.Else && (f.isPropagation(parent) || f.isReporting(parent)) {
			return true
		}
	case *ast.CaseClause:
		if len(parent.List) == 1 && f.returnsError(parent.List[0], parent.Body) {
			return true
		}
	case *ast.KeyValueExpr:
		if node == parent.Key {
			return true
		}
	case *ast.ReturnStmt:
		// Callers ignore the other results beside an error.
		last, ok := parent.Results[len(parent.Results)-1].(*ast.CallExpr)
		if ok && node != last && f.isErrorText(last) {
			return true
		}
	}
	switch node := node.(type) {
	case *ast.GenDecl:
		return node.Tok != token.VAR
	case *ast.ArrayType:
		return true
	case *ast.CallExpr:
		return f.calleeName(node) == "make" || f.calleeName(node) == "panic" || f.isReportingCall(node)
	}
	return false
}

// isReporting reports whether a statement only logs or counts, apart from the initializer of an if.
func (f *finder) isReporting(stmt ast.Stmt) bool {
	switch stmt := stmt.(type) {
	case *ast.IfStmt:
		return f.isReportingBranch(stmt.Body) && (stmt.Else == nil || f.isReportingBranch(stmt.Else))
	case *ast.BlockStmt:
		return !slices.ContainsFunc(stmt.List, func(s ast.Stmt) bool { return !f.isReportingBranch(s) })
	}
	call := statementCall(stmt)
	return call != nil && f.isReportingCall(call)
}

func (f *finder) isReportingBranch(stmt ast.Stmt) bool {
	if nested, ok := stmt.(*ast.IfStmt); ok && nested.Init != nil {
		return false
	}
	return f.isReporting(stmt)
}

func (f *finder) isReportingCall(call *ast.CallExpr) bool {
	return reportingCall.MatchString(f.calleeName(call)) || counterCall.MatchString(types.ExprString(call.Fun))
}

func (f *finder) isErrorText(call *ast.CallExpr) bool {
	return errorTextCall.MatchString(f.calleeName(call))
}

func (f *finder) isPropagation(stmt *ast.IfStmt) bool {
	return f.returnsError(stmt.Cond, stmt.Body.List)
}

// returnsError reports whether condition is "err != nil" and body only returns an error.
func (f *finder) returnsError(condition ast.Expr, body []ast.Stmt) bool {
	test, ok := condition.(*ast.BinaryExpr)
	if !ok || test.Op != token.NEQ || f.typeName(test.X) != "error" || types.ExprString(test.Y) != "nil" || len(body) != 1 {
		return false
	}
	exit, ok := body[0].(*ast.ReturnStmt)
	return ok && len(exit.Results) > 0 && f.typeName(exit.Results[len(exit.Results)-1]) == "error"
}

func (f *finder) isDroppable(stmt ast.Stmt, parent ast.Node) bool {
	switch parent := parent.(type) {
	case *ast.BlockStmt, *ast.CaseClause:
	case *ast.CommClause:
		if stmt == parent.Comm {
			return false
		}
	default:
		return false // the header of an if, a for or a switch has no room for a block
	}
	if call := statementCall(stmt); call != nil {
		_, isDeferred := stmt.(*ast.DeferStmt)
		isContextRelease := isDeferred && f.typeName(call.Fun) == "context.CancelFunc"
		return !isContextRelease && !f.isReportingCall(call) && !undroppableCall.MatchString(f.calleeName(call))
	}
	switch stmt := stmt.(type) {
	case *ast.AssignStmt:
		return stmt.Tok != token.DEFINE
	case *ast.BranchStmt:
		// The guard of a lone jump has the same mutant.
		block, ok := parent.(*ast.BlockStmt)
		isLone := ok && len(block.List) == 1
		return !isLone && (stmt.Tok == token.BREAK || stmt.Tok == token.CONTINUE)
	case *ast.ExprStmt, *ast.IncDecStmt, *ast.SendStmt:
		return true
	}
	return false
}

// statementCall returns the call that makes up a whole statement, or nil.
func statementCall(node ast.Node) *ast.CallExpr {
	switch node := node.(type) {
	case *ast.ExprStmt:
		call, _ := node.X.(*ast.CallExpr)
		return call
	case *ast.DeferStmt:
		return node.Call
	case *ast.GoStmt:
		return node.Call
	}
	return nil
}

func (f *finder) calleeName(call *ast.CallExpr) string {
	switch callee := typeutil.Callee(f.pkg.TypesInfo, call).(type) {
	case *types.Func:
		return callee.FullName()
	case *types.Builtin:
		return callee.Name()
	}
	return ""
}
