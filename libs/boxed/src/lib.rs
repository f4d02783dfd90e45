//! Compiles an `async fn` once.
//!
//! The compiler treats the body of an `async fn` like generic code: each crate that awaits it compiles it
//! again, with everything that it awaits in turn, at that crate's level of optimisation. [`boxed`] keeps the
//! body in its own crate, for one allocation per call. Put it on every `async fn` that another crate awaits,
//! unless that is generic or runs once per record.
//!
//! ```
//! #[loggos_boxed::boxed]
//! pub async fn longer(first: &str, second: &str) -> usize {
//!     first.len().max(second.len())
//! }
//! ```

use proc_macro::{TokenStream, TokenTree};
use quote::{ToTokens, format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, ItemFn, Lifetime, Pat, ReturnType, Signature, parse_macro_input, parse_quote};

/// Moves the body into a plain function that returns a boxed future, which must be `Send`. The `async fn`
/// keeps its signature, and awaits that.
#[proc_macro_attribute]
pub fn boxed(_options: TokenStream, item: TokenStream) -> TokenStream {
    let original = parse_macro_input!(item as ItemFn);
    let ItemFn { attrs, vis, sig, block, .. } = &original;
    if sig.asyncness.is_none() || sig.generics.type_params().next().is_some() {
        let message = "only an `async fn` without type parameters can be compiled once";
        return syn::Error::new_spanned(sig, message).into_compile_error().into();
    }
    let mut outer = sig.clone();
    let (arguments, bindings) = name_arguments(&mut outer);
    // A function that needs `Self` can't be nested, and one outside an `impl` can't be called through `Self`.
    let is_method = sig.receiver().is_some() || names_self(quote!(#sig #block).into());
    let (inner, output) = boxed_signature(outer.clone(), is_method);
    if let Some(FnArg::Receiver(receiver)) = outer.inputs.first_mut() {
        receiver.mutability = None;
    }
    let name = &inner.ident;
    let inner = quote! {
        #[cfg(not(clippy))]
        #[inline(never)]
        #[allow(unreachable_code)]
        #inner {
            Box::pin(async move {
                // This gives `return` and `?` their type.
                if let Some(output) = None::<#output> {
                    return output;
                }
                #(#bindings)*
                let output: #output = #block;
                output
            })
        }
    };
    let path = is_method.then(|| quote!(Self::));
    // The mutex is never locked: it only keeps the future `Sync`, which callers may rely on.
    let call = quote! {
        let mut future = ::std::sync::Mutex::new(#path #name(#(#arguments,)* ::std::marker::PhantomData));
        ::std::future::poll_fn(|context| match future.get_mut() {
            Ok(future) => future.as_mut().poll(context),
            Err(_) => unreachable!(),
        })
        .await
    };
    let rewritten = match is_method {
        true => quote!(#outer { #call } #inner),
        false => quote!(#outer { #inner #call }),
    };
    // Clippy gets the function as it was written.
    quote!(#[cfg(clippy)] #original #[cfg(not(clippy))] #(#attrs)* #vis #rewritten).into()
}

/// Replaces each argument's pattern by a name. Returns the names, and the statements that bind the patterns
/// inside the future.
fn name_arguments(sig: &mut Signature) -> (Vec<impl ToTokens + use<>>, Vec<impl ToTokens + use<>>) {
    let receiver = sig.receiver().map(|receiver| receiver.self_token);
    let mut arguments = Vec::new();
    let mut bindings = Vec::new();
    for (index, input) in sig.inputs.iter_mut().enumerate() {
        let FnArg::Typed(typed) = input else {
            // Otherwise the future would own only the fields that it uses, and the others be dropped at once.
            bindings.push(quote!(let _ = &#receiver;));
            arguments.push(quote!(#receiver));
            continue;
        };
        let name = match &*typed.pat {
            Pat::Ident(pattern) => pattern.ident.clone(),
            _ => {
                let name = format_ident!("argument_{index}");
                // A pattern such as `_` alone would leave the value outside the future.
                bindings.push(quote!(let #name = #name;));
                name
            }
        };
        let pattern = std::mem::replace(&mut typed.pat, parse_quote!(#name));
        // The future owns every argument, used or not, and drops them in the usual order.
        bindings.push(quote!(let #pattern = #name;));
        arguments.push(quote!(#name));
    }
    (arguments, bindings)
}

fn names_self(tokens: TokenStream) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(name) => name.to_string() == "Self",
        TokenTree::Group(group) => names_self(group.stream()),
        TokenTree::Punct(_) | TokenTree::Literal(_) => false,
    })
}

/// The signature of the plain function, whose future lives as long as all its arguments, and its output type.
fn boxed_signature(mut sig: Signature, is_method: bool) -> (Signature, syn::Type) {
    let mut lifetimes = NameLifetimes { named: Vec::new(), always: None };
    sig.inputs.iter_mut().for_each(|input| lifetimes.visit_fn_arg_mut(input));
    let mut output = match sig.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => *output,
    };
    // By the rules of elision, the output borrows from `self` or from the only reference.
    lifetimes.always = lifetimes.named.first().cloned();
    lifetimes.visit_type_mut(&mut output);
    let declared = sig.generics.lifetimes().map(|declared| &declared.lifetime);
    let all: Vec<_> = declared.chain(&lifetimes.named).collect();

    // The type of a last argument implies that all lifetimes outlive the future. With written bounds, the
    // compiler proves `Send` anew for each function, which takes a quarter of the client's compilation.
    let receiver = is_method.then(|| quote!(&'future Self,));
    let implied_bounds: FnArg =
        parse_quote!(_: ::std::marker::PhantomData<(#receiver #(&'future &#all (),)*)>);
    sig.generics = parse_quote!(<'future, #(#all),*>);
    sig.inputs.push(implied_bounds);

    sig.asyncness = None;
    sig.ident = format_ident!("{}_boxed", sig.ident);
    sig.output = parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);
    (sig, output)
}

/// Gives a name to each elided lifetime.
struct NameLifetimes {
    named: Vec<Lifetime>,
    /// The name for all of them, instead of a new one for each.
    always: Option<Lifetime>,
}

impl VisitMut for NameLifetimes {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.always.clone().unwrap_or_else(|| {
                let name = Lifetime::new(&format!("'elided_{}", self.named.len()), lifetime.span());
                self.named.push(name.clone());
                name
            });
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert(parse_quote!('_));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    /// The lifetimes in `Fn(&T)` are its own.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}

    /// So are those in `fn(&T)`.
    fn visit_type_fn_ptr_mut(&mut self, _: &mut syn::TypeFnPtr) {}
}
