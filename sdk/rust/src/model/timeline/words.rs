//! Splits text into the terms of the search index.
//!
//! SQLite's own tokenizer removes only Latin accents, and takes a Chinese or Thai sentence for one word. So text is folded and split here,
//! and SQLite only splits at the spaces. A term has no ASCII character other than letters and digits, so no query is ever syntax.

use icu_normalizer::DecomposingNormalizerBorrowed;

/// Accents, the optional vowel points of Hebrew and Arabic, joiners and variation selectors.
fn is_ignored(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{300}'..='\u{36f}' | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' | '\u{640}' | '\u{64b}'..='\u{65f}'
        | '\u{670}' | '\u{1ab0}'..='\u{1aff}' | '\u{1dc0}'..='\u{1dff}' | '\u{200c}' | '\u{200d}' | '\u{fe00}'..='\u{fe0f}')
}

/// The scripts that are written without spaces, and emoji. Each of their characters is a term, and a word is a phrase of them.
fn stands_alone(c: char) -> bool {
    matches!(c, '\u{e00}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' | '\u{2300}'..='\u{23ff}' | '\u{2600}'..='\u{27bf}' | '\u{2b00}'..='\u{2bff}'
        | '\u{3005}' | '\u{3041}'..='\u{30fa}' | '\u{30fc}'
        | '\u{3400}'..='\u{9fff}' | '\u{1f000}'..='\u{3ffff}')
}

/// Letters with a stroke and ligatures have no decomposition.
fn base_letters(c: char) -> Option<&'static str> {
    let letters = [
        ('ß', "ss"),
        ('ø', "o"),
        ('ł', "l"),
        ('đ', "d"),
        ('ħ', "h"),
        ('ı', "i"),
        ('æ', "ae"),
        ('œ', "oe"),
        ('ς', "σ"),
    ];
    letters.into_iter().find(|(letter, _)| *letter == c).map(|(_, base)| base)
}

/// The terms of a text, separated by spaces.
pub(crate) fn terms(text: &str) -> String {
    split(text, ' ')
}

/// The terms of a text. `gap` stands where the text has spaces or punctuation, and a space between other terms.
fn split(text: &str, gap: char) -> String {
    let (mut terms, mut is_in_word, mut is_in_gap) = (String::new(), false, false);
    let decomposed = DecomposingNormalizerBorrowed::new_nfkd().normalize_iter(text.chars());
    for c in decomposed.flat_map(char::to_lowercase).filter(|c| !is_ignored(*c)) {
        // The voicing marks of kana, and the marks within Indic words that Unicode does not count as letters.
        let is_mark = matches!(c, '\u{3099}' | '\u{309a}')
            || (is_in_word && matches!(c, '\u{900}'..='\u{963}' | '\u{970}'..='\u{dff}'));
        let is_letter = c.is_alphanumeric() && !stands_alone(c);
        if is_mark {
            terms.push(c);
            continue;
        }
        if is_letter || stands_alone(c) {
            if !(terms.is_empty() || is_in_word && is_letter) {
                terms.push(if is_in_gap { gap } else { ' ' });
            }
            match base_letters(c) {
                Some(base) => terms.push_str(base),
                None => terms.push(c),
            }
        }
        (is_in_word, is_in_gap) = (is_letter, !is_letter && !stands_alone(c));
    }
    terms
}

/// The FTS5 expression that finds the texts with all words of `query`, each as a prefix. `None` if the query has no term.
pub(crate) fn expression(query: &str) -> Option<String> {
    let phrase = |terms: &str| {
        let is_whole = terms.rsplit(' ').next().is_some_and(|last| last.starts_with(stands_alone));
        format!("\"{terms}\"{}", if is_whole { "" } else { "*" })
    };
    let phrases: Vec<_> = split(query, '\n').lines().map(phrase).collect();
    (!phrases.is_empty()).then(|| phrases.join(" AND "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_accents_and_width_make_no_difference() {
        for (one, other) in [
            ("Café", "cafe\u{301}"),
            ("STRASSE", "Straße"),
            ("ΟΔΌΣ", "οδος"),
            ("Łódź", "lodz"),
            ("ＡＢ１", "ab1"),
            ("İz", "iz"),
        ] {
            assert_eq!(terms(one), terms(other));
        }
        assert_eq!(terms("It's 5 o'clock, नमस्ते!"), "it s 5 o clock नमस्ते");
    }

    #[test]
    fn each_character_of_a_script_without_spaces_is_a_term() {
        assert_eq!(terms("明日Tokyoで会う"), "明 日 tokyo て\u{3099} 会 う");
        assert_eq!(expression("東京、明日⭐").unwrap(), r#""東 京" AND "明 日 ⭐""#);
        assert_eq!(expression("明日 tok").unwrap(), r#""明 日" AND "tok"*"#);
    }

    #[test]
    fn a_query_is_never_syntax() {
        assert_eq!(
            expression(r#"a"b OR col:* NEAR("#).unwrap(),
            r#""a"* AND "b"* AND "or"* AND "col"* AND "near"*"#
        );
        assert_eq!(expression(r#" "" * - "#), None);
    }
}
