use clap::Parser;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::sample::SAMPLE_LINES;
use super::*;

/// Returns each point as `line id vector metadata`.
fn read_with(text: &[u8], columns: Columns) -> Result<Vec<String>, String> {
    let describe = |Point { location, id, vector, metadata, .. }| {
        format!("{location} {id} {vector:?} {}", metadata.as_ref().map_or("", |json| json.get()))
    };
    let read = || -> anyhow::Result<_> {
        Csv::new(text, columns)?.into_iter().flatten().map(|point| point.map(describe)).collect()
    };
    read().map_err(|error| format!("{error:#}"))
}

fn read(text: &str) -> Result<Vec<String>, String> {
    read_with(text.as_bytes(), Columns::default())
}

#[test]
fn each_programs_dialect_gives_the_same_points() {
    let expected = [r#"line 2 a [1.0, 2.5] {"text":"x, \"y\"\nz"}"#, r#"line 4 b [3.0, 4.0] {"text":"ü"}"#];
    let pandas = ",id,embedding,text\n0,a,\"[1.0, 2.5]\",\"x, \"\"y\"\"\nz\"\n1,b,[3. 4.],ü\n";
    let excel = "\u{feff}ID;Vector;text;\n a;[1, 2.5];\"x, \"\"y\"\"\nz\";\nb;[3, 4];ü;\n;;;\n\n";
    let tabs = "id\t0\t1\ttext\na\t1\t2,5\t\"x, \"\"y\"\"\nz\"\nb\t3\t4\tü";
    for text in [pandas, excel, tabs] {
        for line_end in ["\n", "\r\n", "\r"] {
            let escaped = line_end.escape_default().to_string();
            let expected = expected.map(|point| point.replace("\\n", &escaped));
            assert_eq!(read(&text.replace('\n', line_end)).unwrap(), expected, "{text:?} {line_end:?}");
        }
    }
    assert_eq!(read("sep=;\r\nid;vector\r\n\r\na;1,2\r\n").unwrap(), ["line 4 a [1.0, 2.0] "]);
    assert_eq!(read("\n").unwrap(), [""; 0]);
}

#[test]
fn translated_booleans_are_inferred_but_ordinary_words_are_not() {
    let expected =
        [r#"line 2 a [1.0] {"ok":true,"word":"wahr"}"#, r#"line 3 b [2.0] {"ok":false,"word":"FAUX"}"#];
    assert_eq!(read("id;vector;ok;word\na;[1];WAHR;wahr\nb;[2];FALSCH;FAUX\n").unwrap(), expected);
}

#[test]
fn matrix_without_ids_gets_row_numbers() {
    for text in ["1.0e+00 2.5e+00\n", "1,2.5\n", "1,0;2,5\n"] {
        assert_eq!(read(text).unwrap(), ["line 1 0 [1.0, 2.5] "], "{text}");
    }
    assert_eq!(read("0,1\n1,2.5\n").unwrap(), ["line 2 0 [1.0, 2.5] "]);
    assert_eq!(read(",0,1\nkey,1,2.5\n").unwrap(), ["line 2 key [1.0, 2.5] "]);
    let (vector_column, id_prefix) = (Some("v*".to_owned()), Some("doc-".to_owned()));
    let read =
        read_with(b"v_0,views,v_1\n1,7,2.5\n", Columns { vector_column, id_prefix, ..Columns::default() });
    assert_eq!(read.unwrap(), [r#"line 2 doc-0 [1.0, 2.5] {"views":7}"#]);
}

#[test]
fn components_are_ordered_by_their_numbers_in_any_case() {
    let columns = Columns { vector_column: Some("v*".to_owned()), ..Columns::default() };
    let read = read_with(b"V1,V10,id,v2\n1,10,a,2\n", columns);
    assert_eq!(read.unwrap(), ["line 2 a [1.0, 2.0, 10.0] "]);
}

#[test]
fn header_that_counts_from_one_is_not_taken_for_a_vector() {
    let error = read("1,2\n3,4\n").unwrap_err();
    assert!(error.starts_with("line 1: the row 1, 2 and so on may be a header or a vector"), "{error}");
    let columns = Columns { vector_column: Some("*".to_owned()), ..Columns::default() };
    assert_eq!(read_with(b"1,2\n3,4\n", columns).unwrap(), ["line 2 0 [3.0, 4.0] "]);
    assert_eq!(read("1.0,2\n").unwrap(), ["line 1 0 [1.0, 2.0] "]);
}

#[test]
fn cells_get_their_types() {
    let text = "id,vector,n,zip,hash,yes,none,tags,metadata\n007,[1],1.50,01234,12e3456,TRUE,,\"[\"\"a\"\"]\",\"{\"\"k\"\":1}\"\n";
    let metadata = r#"{"k":1,"n":1.50,"zip":"01234","hash":"12e3456","yes":true,"tags":["a"]}"#;
    assert_eq!(read(text).unwrap(), [format!("line 2 007 [1.0] {metadata}")]);
    let columns = Columns { decimal_comma: true, text_column: vec!["zip".to_owned()], ..Columns::default() };
    let read = read_with(b"id;vector;price;zip\na;[1];1,5;10115\n", columns);
    assert_eq!(read.unwrap(), [r#"line 2 a [1.0] {"price":1.5,"zip":"10115"}"#]);
}

#[test]
fn lists_and_missing_numbers_are_read_as_python_prints_them() {
    let text = "id,vector,list,array,n,note\na,[1],\"['x', \"\"y's\"\"]\",['x' 'y'],nan,['x' or y]\n";
    let metadata = r#"{"list":["x","y's"],"array":["x","y"],"n":null,"note":"['x' or y]"}"#;
    assert_eq!(read(text).unwrap(), [format!("line 2 a [1.0] {metadata}")]);
}

#[test]
fn error_names_the_line_and_the_cause() {
    let cases: &[(&[u8], &str)] = &[
        (b"Report\nid,vec\n", "line 1: there is no `vector` among `Report`"),
        (b"vector,text\n", "line 1: there is no `id` among `vector`, `text`"),
        (b"id,vector,id\n", "line 1: the header has the column `id` twice"),
        (b"id,vector\na,[1,2]\n", "line 2: expected 2 cells, but the row has 3"),
        (b"id,vector,text\na,[1],\"open\nb,[2],x\n", "line 2: a quote is never closed"),
        (b"id,vector,text\n\na,[1],J\xfcrgen\n", "line 3: the text is not UTF-8"),
        (b"id,vector,\na,[1],x\n", "line 2: column 3 has a value, but no name"),
        (b"id;vector;n\na;[1];1,5\n", "line 2: column `n`: `1,5` may be a number or text"),
        (b"id,vector,metadata\na,[1],{a: 1}\n", "line 2: column `metadata`: expected a JSON object"),
        (b"id,vector,text\na,[1],\"Heroes\" by Bowie\n", "line 2: text follows a closing quote"),
        (b"id,vector,text\na,[1],\"a\" or \"b\"\n", "line 2: text follows a closing quote"),
        (b"id,text,vector\na,\"x,[1]\nb,y\",[2]\n", "line 2: a quoted cell runs to line 3"),
        (b"a,x,[1]\nid,text,vector\nc,y,[2]\n", "line 1: the first row has a vector"),
        (b"id,0,1\na,1,\n", "line 2: vector[1] must be a number, but is empty"),
        (b"id,0,1\na,1,nan\n", "line 2: vector[1] is NaN"),
    ];
    for (text, start) in cases {
        let error = read_with(text, Columns::default()).unwrap_err();
        assert!(error.starts_with(start), "{start}: {error}");
    }
}

fn options(flags: &str) -> Columns {
    #[derive(Parser)]
    #[command(no_binary_name = true)]
    struct Flags {
        #[command(flatten)]
        columns: Columns,
    }
    Flags::try_parse_from(flags.split_whitespace()).unwrap().columns
}

/// Imports a column with these cells, and returns its values. A missing field is null.
fn values(delimiter: char, cells: &[&str], flags: &str) -> Result<Value, String> {
    let rows: String = cells.iter().map(|cell| format!("1{delimiter}{cell}{delimiter}[1]\n")).collect();
    let text = format!("id{delimiter}c{delimiter}vector\n{rows}");
    let points = Csv::new(text.as_bytes(), options(flags)).unwrap().unwrap();
    let values = points.map(|point| point.map(|point| json!(point.metadata)["c"].clone()));
    values.collect::<anyhow::Result<Value>>().map_err(|error| format!("{error:#}"))
}

#[test]
fn column_has_one_type() {
    let cases: &[(&[&str], Value)] = &[
        (&["Prose", "{}", "NaN", "[12]", "true"], json!(["Prose", "{}", "NaN", "[12]", "true"])),
        (&["10115", "01067"], json!(["10115", "01067"])),
        (&["\"1.10\"", "\"1.1\""], json!(["1.10", "1.1"])),
        (&["1", "NA", "", "2.5"], json!([1, null, null, 2.5])),
        (&["DE", "NA", "", "\"\""], json!(["DE", "NA", null, ""])),
        (&["t", "f"], json!([true, false])),
        (&["m", "f"], json!(["m", "f"])),
        (&["{}", "{1,NULL}", "{{2},{3}}"], json!([[], [1, null], [[2], [3]]])),
        (&["{12}", r#"{007,"a \"b"}"#], json!([["12"], ["007", "a \"b"]])),
        (&["{}", "{'page': 1}", "[1 2]"], json!([{}, {"page": 1}, [1, 2]])),
        (&["2024-03-01"], json!(["2024-03-01"])),
        (&["2024-03-01 15:00:00+01", "infinity"], json!(["2024-03-01T14:00:00.000000Z", "infinity"])),
    ];
    for (cells, expected) in cases {
        assert_eq!(&values('|', cells, "--quoting csv").unwrap(), expected);
    }
    assert_eq!(values(';', &["01.03.2024"], "--date-format %d.%m.%Y").unwrap(), json!(["2024-03-01"]));
}

#[test]
fn declared_number_with_a_decimal_comma_may_group_thousands() {
    let flags = "--decimal-comma --column-type c=number";
    let cells = ["1250,5", "1.250,5", "1 250,5", "1\u{a0}250,5", "1\u{202f}250,5", "1.200", "-12.345.678"];
    let expected = json!([1250.5, 1250.5, 1250.5, 1250.5, 1250.5, 1200, -12_345_678]);
    assert_eq!(values(';', &cells, flags).unwrap(), expected);
    for cell in ["1.5", "0.500", "1.2345", "1234.567", "1.250 000", "1,250.5", "1.250,5.0", "12 34"] {
        assert!(values(';', &[cell], flags).unwrap_err().ends_with("see --decimal-comma"), "{cell}");
    }
    assert_eq!(values(';', &["1.200"], "--decimal-comma").unwrap(), json!(["1.200"]), "it may be a version");
}

#[test]
fn type_any_turns_the_conversions_off() {
    for cell in ["t", "{a}", "[1 2]", "2024-03-01 15:00:00"] {
        assert_eq!(values('|', &[cell], "--column-type *=any").unwrap(), json!([cell]));
    }
    assert_eq!(
        values('|', &["\"1\"", "NA", "\"\""], "--column-type C=any --quoting csv").unwrap(),
        json!([1, "NA", null])
    );
}

#[test]
fn misfit_after_the_sample_keeps_its_value_unless_the_type_is_declared() {
    let cells = [vec!["1"; SAMPLE_LINES], vec!["007", "n/a", "TRUE"]].concat();
    let read = values(',', &cells, "").unwrap();
    assert_eq!(json!(read.as_array().unwrap()[SAMPLE_LINES - 1..]), json!([1, "007", "n/a", true]));
    let error = values(',', &["007", "n/a"], "--column-type c=number").unwrap_err();
    assert_eq!(error, "line 3: column `c`: `n/a` does not fit the declared type number");
}

#[test]
fn tsv_whose_quoting_matters_needs_the_option() {
    let literal: [&[&str]; 7] = [
        &["5\" disk", "\"We ship, if it works\""],
        &["\"We ship, if it works\"", "5\" disk"],
        &["\"We ship,", "if", "it works,\" she said."],
        &["\"We ship,", "if it works\""],
        &["\"Heroes\""],
        &[r"C:\new\table"],
        &[r"\N"],
    ];
    for cells in literal {
        assert!(values('\t', cells, "").unwrap_err().contains("--quoting"), "{cells:?}");
        assert_eq!(values('\t', cells, "--quoting none").unwrap(), json!(cells));
    }
    let escaped = [r"a\nb", r"C:\\d", r"\N", "", r"x\|y", r"z\\"];
    assert!(values('|', &escaped, "").unwrap_err().contains("--quoting postgres"));
    let decoded = json!(["a\nb", r"C:\d", null, "", "x|y", "z\\"]);
    assert_eq!(values('|', &escaped, "--quoting postgres").unwrap(), decoded);
}

#[test]
fn tsv_that_has_one_reading_needs_no_option() {
    assert_eq!(values('\t', &[r"\alpha", "5\" disk"], "").unwrap(), json!([r"\alpha", "5\" disk"]));
    let quoted_header = "\"id\"\t\"vector\"\t\"text\"\n\"a\"\t[1]\t\"x\" \n";
    assert_eq!(read(quoted_header).unwrap(), [r#"line 2 a [1.0] {"text":"x"}"#]);
}

#[test]
fn spaces_after_delimiters_are_left_out_if_the_header_has_them() {
    assert_eq!(
        read("id, vector, a, b\nk, [1], x,\" y\"\n").unwrap(),
        [r#"line 2 k [1.0] {"a":"x","b":" y"}"#]
    );
    assert_eq!(read("id,vector,a\nk,[1], x\n").unwrap(), [r#"line 2 k [1.0] {"a":" x"}"#]);
}

#[test]
fn title_and_totals_are_left_out() {
    let table = "id;n;0;1\na;1;1;2\nb;2;3;4\n";
    let expected = [r#"line 4 a [1.0, 2.0] {"n":1}"#, r#"line 5 b [3.0, 4.0] {"n":2}"#];
    for (title, footer, flags) in [
        ("Products;;;\n;;;\n", "Total;all;4;6\n;;;\n", ""),
        ("Embeddings\nMay 1, 2024\n", "TOTAL:;3;;\n", ""),
        ("\n\n", "Sum;3;4;7\n", ""),
        ("2024\n\n", "(2 rows)\n", ""),
        ("\"\n1;2\n", "Mean;x;2;3\nMax;x;3;4\n", "--skip-rows 2 --skip-footer 2"),
    ] {
        assert_eq!(read_with([title, table, footer].concat().as_bytes(), options(flags)).unwrap(), expected);
    }
    let error = read(&format!("{table}total;3;5;5\n")).unwrap_err();
    assert!(error.starts_with("line 4: this may be a row of totals: pass --skip-footer 1"), "{error}");
    assert_eq!(read("id;vector\na;[1]\ntotal;[2]\n").unwrap().len(), 2, "the embedding of a word");
    let with_totals = format!("{table}Total;3;4;6\n");
    assert_eq!(read_with(with_totals.as_bytes(), options("--skip-footer 0")).unwrap().len(), 3);
}

#[test]
fn options_name_and_skip_columns() {
    for (text, flags) in [
        ("a|x|[1,2,3,4]", "--column-names id,image,vector --skip-column image"),
        ("a,1,2,3,4", "--column-names id,*"),
    ] {
        assert_eq!(read_with(text.as_bytes(), options(flags)).unwrap(), ["line 1 a [1.0, 2.0, 3.0, 4.0] "]);
    }
    let error = read_with(b"id,vector\n", options("--skip-column secret")).unwrap_err();
    assert!(error.contains("--skip-column is `secret`"), "{error}");
}

proptest! {
    #[test]
    fn text_survives_each_quoting(texts in prop::collection::vec("[anNé\"\\\\\t\r\n, ]{1,6}", 1..4)) {
        let quote: fn(&str) -> String = |text| format!("\"{}\"", text.replace('"', "\"\""));
        let escape: fn(&str) -> String =
            |text| text.replace('\\', "\\\\").replace('\t', "\\t").replace('\r', "\\r").replace('\n', "\\n");
        for (write, quoting) in [(quote, "csv"), (escape, "postgres")] {
            let cells: Vec<String> = texts.iter().map(|text| write(text)).collect();
            let cells: Vec<&str> = cells.iter().map(String::as_str).collect();
            let read = values('\t', &cells, &format!("--text-column c --quoting {quoting}"));
            prop_assert_eq!(read, Ok(json!(texts)));
        }
    }
}
