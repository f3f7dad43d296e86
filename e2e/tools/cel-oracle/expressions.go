package main

import (
	"encoding/json"
	"strconv"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	v1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema"
	rules "k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel"
	"k8s.io/apiextensions-apiserver/pkg/apiserver/schema/cel/model"
	"k8s.io/apimachinery/pkg/util/version"
	limits "k8s.io/apiserver/pkg/apis/cel"
	kcel "k8s.io/apiserver/pkg/cel"
	"k8s.io/apiserver/pkg/cel/environment"
)

// evaluate gives each expression's type, estimated cost, actual cost and value, as far as it gets.
func evaluate(structural *schema.Structural, self any, expressions []string) []map[string]any {
	base := environment.MustBaseEnvSet(version.MajorMinor(1, 37))
	declared := model.SchemaDeclType(structural, false).MaybeAssignTypeName("selfType")
	set, err := base.Extend(environment.VersionedOptions{
		IntroducedVersion: version.MajorMinor(1, 0),
		EnvOptions:        []cel.EnvOption{cel.Variable("self", declared.CelType())},
		DeclTypes:         []*kcel.DeclType{declared},
	})
	must(err)
	// The size estimator is reachable only through rules, which must be of type bool.
	for _, source := range expressions {
		rule := v1.ValidationRule{Rule: "[" + source + "\n].size() > 0"}
		structural.XValidations = append(structural.XValidations, rule)
	}
	compiled, err := rules.Compile(structural, declared, limits.PerCallLimit, base, rules.NewExpressionsEnvLoader())
	must(err)
	answers := []map[string]any{}
	for i, source := range expressions {
		value := rules.UnstructuredToVal(self, structural)
		answers = append(answers, run(set.NewExpressionsEnv(), source, value, compiled[i].MaxCost))
	}
	return answers
}

func run(env *cel.Env, source string, self ref.Val, estimate uint64) map[string]any {
	ast, issues := env.Compile(source)
	if issues != nil {
		return map[string]any{"error": issues.Errors()[0].Message}
	}
	program, err := env.Program(ast)
	if err != nil {
		return map[string]any{"error": err.Error()}
	}
	answer := map[string]any{"type": ast.OutputType().String(), "estimate": estimate}
	value, details, err := program.Eval(map[string]any{"self": self})
	if err != nil {
		answer["error"] = err.Error()
		return answer
	}
	answer["cost"] = *details.ActualCost()
	if encoded, err := json.Marshal(plain(value)); err == nil {
		answer["value"] = json.RawMessage(encoded)
	}
	return answer
}

// noJSON makes json.Marshal fail.
var noJSON = json.Number("none")

// plain converts a value as Corten's Value::to_json does.
func plain(value ref.Val) any {
	switch value := value.(type) {
	case types.Null:
		return nil
	case types.Bool, types.Int, types.Uint, types.Bytes:
		return value.Value()
	case types.Double:
		if text := strconv.FormatFloat(float64(value), 'e', -1, 64); json.Valid([]byte(text)) {
			return json.Number(text)
		}
	case *types.Optional:
		if !value.HasValue() {
			return nil
		}
		return plain(value.GetValue())
	case traits.Lister:
		items := []any{}
		for it := value.Iterator(); it.HasNext() == types.True; {
			items = append(items, plain(it.Next()))
		}
		return items
	case traits.Mapper:
		entries := map[string]any{}
		for it := value.Iterator(); it.HasNext() == types.True; {
			key, ok := it.Next().(types.String)
			if !ok {
				return noJSON
			}
			entries[string(key)] = plain(value.Get(key))
		}
		return entries
	}
	if text, ok := value.ConvertToType(types.StringType).(types.String); ok {
		return string(text)
	}
	return noJSON
}
