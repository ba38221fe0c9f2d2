//! Expands the table into the list of flags, and into the type `Config`.

macro_rules! settings {
    (
        flags {$(
            flag($name:literal, $kind:expr, $default:expr, $help:literal)
            $(.$property:ident($($argument:expr)?))*
            $(=> $field:ident: $field_type:ty)?;
        )*}
        derived {$(
            $(#[$doc:meta])*
            $derived:ident: $derived_type:ty = $derived_default:expr;
        )*}
    ) => {
        /// All flags, in the order of `--help`.
        pub static FLAGS: &[Flag] = &[$(
            Flag::new($name, $kind, $default, $help)
                $(.compared_as(|config| config.$field.show()))?
                $(.$property($($argument)?))*
        ),*];

        /// Configuration of a member.
        #[derive(Debug, Clone)]
        pub struct Config {
            $($(#[doc = $help] pub $field: $field_type,)?)*
            $($(#[$doc])* pub $derived: $derived_type,)*
        }

        /// Returns a configuration whose declared fields have the values that `text` gives for their flags, and whose derived fields have
        /// their defaults.
        ///
        /// # Errors
        /// A value is invalid.
        pub fn read_fields(text: &dyn Fn(&str) -> String) -> Result<Config, String> {
            Ok(Config {
                $($($field: Value::read($name, &text($name))?,)?)*
                $($derived: $derived_default,)*
            })
        }

        impl Config {
            pub(crate) fn defaults() -> Self {
                read_fields(&|name| find(name).map_or("", |flag| flag.default).to_owned()).expect("the defaults are valid")
            }

            /// Returns this configuration with those declared fields of `new` that reload.
            pub(crate) fn with_reloaded_fields(&self, new: &Self) -> Self {
                let of = |name| if find(name).is_some_and(|flag| flag.is_reloadable) { new } else { self };
                Self { $($($field: of($name).$field.clone(),)?)* ..self.clone() }
            }
        }
    };
}

pub(super) use settings;
